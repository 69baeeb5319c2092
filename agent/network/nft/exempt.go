package nft

import "sync"

// Exempt counts transactions that are known to leave a table unchanged, so that its owner need not check the table after them.
// The zero value is ready to use. It is safe for concurrent use.
type Exempt struct {
	mu    sync.Mutex // keeps count consistent with the kernel's generation
	count uint32
}

// Flush commits and counts the transaction of c. The transaction must not be a no-op, because the kernel would keep its generation,
// and the count would then hide another program's transaction.
func (e *Exempt) Flush(c *Conn) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	err := c.Flush()
	if err == nil {
		e.count++
	}
	return err
}

// Generation is like [Conn.Generation], but excludes the counted transactions. A nil Exempt excludes none.
func (e *Exempt) Generation(c *Conn) (uint32, error) {
	if e == nil {
		return c.Generation()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	generation, err := c.Generation()
	return generation - e.count, err
}
