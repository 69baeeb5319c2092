package nft

import "sync"

// Exempt counts nftables transactions that are known not to affect the Service proxy's table. The
// proxy ignores them when it checks for changes by other programs. The zero value is ready to use.
// Exempt is safe for concurrent use.
type Exempt struct {
	mu    sync.Mutex // held during Flush, so that count and the kernel's transaction counter change together
	count uint32
}

// Flush commits the transaction of c and increments e.count.
//
// The transaction must change something. The kernel does not count a transaction without changes,
// so e.count would become too high.
// [Exempt.Generation] could then miss a change by another program.
func (e *Exempt) Flush(c *Conn) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	err := c.Flush()
	if err == nil {
		e.count++
	}
	return err
}

// Generation returns the kernel's counter of nftables transactions, minus the transactions
// committed with e.Flush. If e is nil, nothing is subtracted.
func (e *Exempt) Generation(c *Conn) (uint32, error) {
	if e == nil {
		return c.Generation()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	generation, err := c.Generation()
	return generation - e.count, err
}
