package fence

// This file adds the verdict Partitioned to the model. Such a node renews its lease, so the leader
// never seals it. The node gets no new pod, and the leader asks it to stop its pod after a random
// time. It can become Ready or Lost at any moment.

// partitions is a term's state for the verdict Partitioned.
type partitions struct {
	partitioned [modelNodes]bool
	// partitionStop is the epoch of the last instance that had to stop because of the verdict.
	partitionStop int64
}

// judgePartition randomly gives node i the verdict, or takes it away.
func (t *term) judgePartition(i int, lost bool) {
	w := t.w
	switch {
	case lost || w.calm:
		t.partitioned[i] = false
	case !w.chance(w.f.partition):
	case t.partitioned[i]:
		w.logf("%s judges node %d as Ready again", t.id, i)
		w.note(readyAfterPartitionStop, t.view.node == i && t.stopsForPartition())
		t.partitioned[i] = false
	default:
		w.logf("%s judges node %d as Partitioned", t.id, i)
		t.partitioned[i] = true
	}
}

// stopForPartition asks the pod's node to stop it. sameBinding is the condition of the write.
func (t *term) stopForPartition(sameBinding func(*snap) bool) {
	t.partitionStop = t.view.epoch
	t.commit(sameBinding, func(s *snap, _ int64) { s.stop = s.epoch }, func(int64, error) {})
}

// stopsForPartition reports whether the current instance has a stored request to stop because of
// the verdict.
func (t *term) stopsForPartition() bool {
	return t.view.stop != 0 && t.view.stop == t.partitionStop
}
