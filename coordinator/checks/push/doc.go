// Package push has the state machine of a push check. No node probes such a check. Its job sends a
// ping when a run ends, and optionally when a run starts. A missing ping is an outage.
// docs/reference/push.md has the rules for users.
//
// The package has no clock, lock or I/O. The caller passes pings, gaps and the time to a [Job], and
// stores [Job.Record].
//
// # Words
//
// The next ping is due one period after the last run, or at the next time of the schedule. Its
// deadline is the due time plus the check's grace. If the job reports a start, the run must also
// end within the grace.
//
// A gap is a time in which a coordinator could not receive pings, such as a restart or a change of
// the leader. If the expected ping may have been lost in a gap, the job gets an extended deadline.
// That deadline is computed as if the ping had arrived at the end of the gap.
// The job is Unsure between the original deadline and the extended one.
//
// # States
//
//	               the deadline passes
//	Waiting --+-----------------------------------------------------> Late
//	          |                                                        ^
//	Healthy --+----------------------------> Unsure -------------------+
//	               a gap has extended the              the extended
//	               deadline, and the original          deadline passes
//	               deadline passes
//
//	any state -- a run succeeds --> Healthy
//	any state -- a run fails -----> Failed
//
// A new job is Waiting. The start of a run changes no state, but it can make the deadline earlier.
// [State] gives the verdict for each state. A job leaves Failed only when a run ends. It also
// leaves Late if an edit gives it more time, or if a ping from a queue shows that it was in time.
// No deadline passes during a pause, and [Job.NotePause] moves it afterwards.
//
// The diagram omits one transition, which needs no ping. If the clock was ahead by more than a
// minute and is set back, [Job.Rewind] forgets the original deadline. An Unsure job then becomes
// Healthy again, or Waiting if no run has ended yet.
//
// Package verdict overrides that verdict with Unknown in two cases: the check has no usable token,
// or the job is Late or Failed while the check that it depends on is Down. Neither case is a state
// of the job.
//
// # Runs
//
// The state tells only about the last run. So each failed or overdue run is also noted as a
// failure, and stays pending until the alert rules clear it (failures.go). Runs with an ID may
// overlap, and each has a deadline of its own (runs.go).
//
// # Storage
//
// A job may ping every second, so most pings stay in memory. [Job.Receive] and [Job.MustStore] say
// when the record must be stored (storage.go). The job's last ping may therefore be up to one
// minute newer than the record that a new leader reads. So the new leader adds one minute to the
// deadline until the next run ends. This minute (Job.lostPingGrace) comes on top of the check's
// grace.
package push
