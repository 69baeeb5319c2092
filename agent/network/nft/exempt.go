package nft

import "sync"

// Exempt counts nftables transactions that the Service proxy may ignore, because they do not affect its table. The zero value is
// ready to use. Exempt is safe for concurrent use.
type Exempt struct {
	mu    sync.Mutex // held during Flush, so that count and the kernel's transaction counter change together
	count uint32
}

// Flush commits the transaction of c and counts it. The transaction must change something, or the kernel does not count it.
// Generation would then subtract too much, and so hide a change by another program.
func (e *Exempt) Flush(c *Conn) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	err := c.Flush()
	if err == nil {
		e.count++
	}
	return err
}

// Generation is like [Conn.Generation], but subtracts the number of transactions that Flush has counted. If e is nil, nothing is
// subtracted.
func (e *Exempt) Generation(c *Conn) (uint32, error) {
	if e == nil {
		return c.Generation()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	generation, err := c.Generation()
	return generation - e.count, err
}
