package promise

import (
	"cmp"
	"slices"
	"time"
)

// badRun is a failed or overdue run. It lasts until muster gets a success.
type badRun struct {
	interval
	// certain is false if muster may or may not excuse the run, for example at the edge of a
	// window.
	certain bool
	// isEvent is true if the run needs an alert even if a success follows at once.
	isEvent bool
}

// requireJob checks the rules 1 and 2 for a push check.
func (j *judge) requireJob(job target) {
	pings := j.pings(job)
	runs := j.badRuns(job, pings)
	for _, run := range runs {
		to := run.from + someMinutes
		delayed := j.hasGap(run.from, to) || j.happens(run.from, to, job.receiver, rejects) || to >= j.length
		if run.certain && run.isEvent && !delayed && !j.mayBeSilenced(job.url, run.from, to) {
			j.require(j.wasOpen(job.receiver, job.url, run.from, to), "1, a bad run is named", job.url, run.from)
		}
	}
	j.requireNamed(job, sample(j.length, func(at time.Duration) string {
		isBad := slices.ContainsFunc(runs, func(run badRun) bool { return run.certain && run.overlaps(at, at) })
		if isBad && !j.happens(0, at, "", restore) { // a restore forgets runs
			return "warning"
		}
		return ""
	}))

	outages := slices.Concat(joinRuns(runs), j.revivedFailures(job, pings))
	for _, s := range j.spans[job.url] {
		isTimely := j.follows(s, job.simulatedCheck, outages) || j.isHeldBack(s)
		j.require(s.name() != "CheckDown" || isTimely, "2, only a bad run is Down", job.url, s.from)
	}
	j.requireCauses(job.url, job.simulatedCheck, sortCauses(slices.Concat(outages, j.doubts(job, pings))))
}

// revivedFailures returns the restores whose snapshot has a failure as the job's last ping. The
// later success is lost with the store, so the job is Down until it pings again, even if a pause
// had excused the failure.
func (j *judge) revivedFailures(job target, pings []ping) (causes []cause) {
	for _, f := range j.faults {
		if f.kind != restore {
			continue
		}
		lastFailed := false
		for _, p := range pings {
			if p.at <= f.from-f.offset && !p.lost {
				lastFailed = p.failed
			}
		}
		if lastFailed {
			causes = append(causes, cause{interval: interval{f.from, job.nextRun(f.to)}, alerts: 1})
		}
	}
	return causes
}

// joinRuns returns one cause for all bad runs between two successes.
func joinRuns(runs []badRun) (causes []cause) {
	for _, run := range runs {
		if len(causes) == 0 || causes[len(causes)-1].to != run.to {
			causes = append(causes, cause{interval: run.interval, alerts: 1})
		}
	}
	return causes
}

// badRuns returns the runs that neither a pause nor a gap surely excuses, in order.
func (j *judge) badRuns(job target, pings []ping) (runs []badRun) {
	for i, p := range pings {
		next, success := j.length, j.length
		if i+1 < len(pings) {
			next = pings[i+1].at
		}
		if k := slices.IndexFunc(pings[i+1:], func(p ping) bool { return !p.failed && !p.lost }); k >= 0 {
			success = pings[i+1+k].at
		}
		// If the success comes at the very end of the pause, either may be first.
		endsInPause := j.watched[job.name].between(p.at, success+second) == 0 && j.has(p.at, job.name, pauses...)
		if p.failed && !p.lost && !endsInPause {
			nearPause := j.happens(p.at-judgeEvery, p.at+minute, job.name, pauses...)
			runs = append(runs, badRun{interval: interval{p.at, success}, certain: !nearPause, isEvent: true})
		}
		earliest := j.earliestDeadline(job, p.at)
		if next < earliest || j.length <= earliest {
			continue
		}
		runs = append(runs, badRun{interval: interval{earliest, success}})
		latest := j.latestDeadline(job, p.at)
		if next > latest+judgeEvery {
			// A new leader allows for pings that it may have missed.
			sameLeader := !j.happens(p.at-minute, next, "", leaderFaults...) && !p.lost
			runs = append(runs, badRun{interval: interval{latest, success}, certain: true, isEvent: sameLeader})
		}
	}
	return runs
}

// pausesOf returns the pauses and the windows of a check, in order.
func (j *judge) pausesOf(check string) (all []interval) {
	for _, f := range j.faults {
		if f.subject == check && slices.Contains(pauses, f.kind) {
			all = append(all, f.spells...)
		}
	}
	slices.SortFunc(all, func(a, b interval) int { return cmp.Compare(a.from, b.from) })
	return all
}

// earliestDeadline returns when a job may be overdue after a ping. A pause excuses the runs that
// are due in it, and the next run is then due as after a ping at its end. Only the first pause must
// do that, or recurring windows could hide a dead job forever.
func (j *judge) earliestDeadline(job target, last time.Duration) time.Duration {
	due := job.nextRun(last)
	for _, pause := range j.pausesOf(job.name) {
		if pause.overlaps(due, due) {
			return job.nextRun(pause.to-3*second) + job.grace
		}
	}
	return due + job.grace
}

// latestDeadline returns when a job must be overdue after a ping. Each pause near a run may excuse
// it. A job with a period may also begin its count again after the first pause, because its machine
// may have been off.
func (j *judge) latestDeadline(job target, last time.Duration) time.Duration {
	due := job.nextRun(last)
	early := job.period
	if job.scheduled {
		early = judgeEvery
	}
	for _, pause := range j.pausesOf(job.name) {
		if pause.overlaps(due-early, due+job.grace+judgeEvery) {
			due = max(due, job.nextRun(pause.to))
			early = min(early, job.period/4) // docs/reference/push.md: a job may be that early
		}
	}
	return due + job.grace
}

// doubts returns the times in which a ping is missing, and a change of the leader may have lost it.
// muster may say that it does not know.
func (j *judge) doubts(job target, pings []ping) (causes []cause) {
	received := slices.DeleteFunc(slices.Clone(pings), func(p ping) bool { return p.lost })
	received = append(received, ping{at: j.length})
	for i, p := range received[:len(received)-1] {
		missing := interval{job.nextRun(p.at) + job.grace, received[i+1].at}
		if missing.length() >= 0 && j.happens(p.at, missing.to, "", leaderFaults...) {
			causes = append(causes, cause{interval: missing, alerts: 1})
		}
	}
	for _, f := range j.faults {
		if f.kind == restore { // it forgets the latest pings
			causes = append(causes, cause{interval: interval{f.from, job.nextRun(f.to)}, alerts: 1})
		}
	}
	return causes
}
