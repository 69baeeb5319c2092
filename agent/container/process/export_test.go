package process

// DropProcCache makes the next Usage call scan /proc again.
func (r *Runtime) DropProcCache() {
	r.procs.mu.Lock()
	defer r.procs.mu.Unlock()
	r.procs.latest = nil
}
