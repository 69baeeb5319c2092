package spec

// LastUnreadiness finds the latest time in which the current run of a container failed its
// readiness probe. It returns the indexes of the changes that began and ended that time. end is -1
// if the time lasts, and both are -1 if there is none. A restart of the agent does not interrupt
// it.
func LastUnreadiness(changes []VerdictChange, container string) (begin, end int) {
	begin, end = -1, -1
	for i, c := range changes {
		if c.Container != container || c.Kind != Readiness {
			continue
		}
		lasts := begin >= 0 && end < 0
		switch {
		case c.Reason == ReasonContainerStarted, c.Reason == ReasonContainerExited:
			begin, end = -1, -1
		case c.Verdict == ResultFailure && c.Reason == ReasonThreshold && !lasts:
			begin, end = i, -1
		case c.Verdict == ResultSuccess && lasts:
			end = i
		}
	}
	return begin, end
}
