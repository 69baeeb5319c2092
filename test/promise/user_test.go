package promise

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/uptime/report"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// appLabel has the name of a check, so that a notice can select it.
	appLabel = "app"
	// noticeMargin is how long a notice exists before its first window, and after its last one.
	noticeMargin = 30 * second
)

// apply stores a check, with its edits and pauses up to a time.
func (c *cluster) apply(from *simulatedCheck, at time.Duration) {
	chk := &check.Check{
		Meta: spec.Meta{Name: from.name, UID: from.name, Labels: map[string]string{appLabel: from.name}},
		Spec: check.Spec{Probe: from.probe(), DependsOn: from.dependsOn, NoAlert: from.noAlert, Receivers: from.receivers()},
	}
	if from.severity != "" {
		chk.Labels["severity"] = from.severity
	}
	if !from.isJob() {
		chk.Spec.AlertAfter = &from.alertAfter
	}
	if from.from != "" {
		chk.Spec.From.NodeSelector = map[string]string{zoneLabel: from.from}
	}
	for _, t := range slices.Concat(c.targets, c.jobs) {
		if t.simulatedCheck == from {
			chk.Spec.Targets = append(chk.Spec.Targets, t.url)
		}
	}
	check.Default(chk)
	for _, f := range c.faults {
		switch {
		case f.subject != from.name || f.from > at:
		case f.kind == edited:
			*chk.Spec.Probe.CertificateWarningDays++
		case f.kind == paused:
			chk.Annotations = map[string]string{spec.AnnotationPauseUntil: c.start.Add(f.to).Format(time.RFC3339)}
		}
	}
	c.put(store.Key{Family: store.Checks, Namespace: chk.Namespace, Name: chk.Name}, chk)
}

func (c *simulatedCheck) probe() check.Probe {
	switch {
	case c.scheduled:
		return check.Probe{Push: &check.Push{Schedule: scheduleOf(c.period), Grace: &c.grace, SecretName: c.name}}
	case c.isJob():
		return check.Probe{Period: c.period, Push: &check.Push{Grace: &c.grace, SecretName: c.name}}
	}
	return check.Probe{Period: c.period}
}

// scheduleOf returns the line of a crontab for a cycle that divides an hour. A history begins at
// midnight.
func scheduleOf(cycle time.Duration) string { return fmt.Sprintf("*/%d * * * *", int(cycle/minute)) }

func (c *cluster) stepNotice(f fault, at time.Duration) {
	key := store.Key{Family: store.Notices, Namespace: "default", Name: fmt.Sprint(f.subject, "-", int(f.from/minute))}
	switch at {
	case f.from - noticeMargin:
		notice := &check.Notice{Meta: spec.Meta{Name: key.Name, CreateTime: time.Now()}, Spec: check.NoticeSpec{
			Selector: spec.Selector{Labels: map[string]string{appLabel: f.subject}},
			Schedule: scheduleOf(f.offset), Duration: f.spells[0].length(),
		}}
		check.DefaultNotice(notice)
		c.put(key, notice)
	case f.to + noticeMargin:
		c.put(key, nil)
	}
}

func (c *cluster) stepDrain(f fault, at time.Duration) {
	key := store.Key{Family: store.Nodes, Name: f.subject}
	switch at {
	case f.from:
		c.put(key, &spec.Node{Meta: spec.Meta{Name: f.subject}, Unschedulable: true, DrainEndTime: time.Now().Add(f.offset)})
	case f.to:
		c.put(key, &spec.Node{Meta: spec.Meta{Name: f.subject}})
	}
}

// readReports reads the report of each check. A history begins with a month, so a wrong clock can
// move some of its time into the month before.
func (c *cluster) readReports() {
	c.reports = map[string]report.Totals{}
	for _, chk := range c.checks {
		var sum report.Totals
		name := spec.ObjectName{Namespace: "default", Name: chk.name}
		for _, month := range []check.Month{check.MonthOf(c.start) - 1, check.MonthOf(c.start)} {
			row, _ := c.leader.checks.Report(name, month, func(map[string]string) bool { return true })
			sum.Add(row.Totals)
		}
		c.reports[chk.name] = sum
	}
}

func tokenOf(job target) string { return strings.Repeat("x", 22) + job.name }

func (c *cluster) putToken(job target) {
	meta := spec.Meta{Namespace: "default", Name: job.name}
	secret := &spec.Secret{Meta: meta, Data: map[string][]byte{check.SecretKeyToken: []byte(tokenOf(job))}}
	c.put(store.Key{Family: store.Secrets, Namespace: meta.Namespace, Name: meta.Name}, secret)
}

// stepJob passes the pings up to a time to the leader, as the coordinator does that has received
// them.
func (c *cluster) stepJob(job target, at time.Duration) {
	l := c.leader
	if l == nil {
		return
	}
	for len(c.unsent[job]) > 0 && c.unsent[job][0].at <= at {
		p := c.unsent[job][0]
		c.unsent[job] = c.unsent[job][1:]
		if p.lost {
			continue
		}
		signal := musterv1.PingSignal_PING_SIGNAL_SUCCESS
		if p.failed {
			signal = musterv1.PingSignal_PING_SIGNAL_FAIL
		}
		request := &musterv1.PingCheckRequest{Token: tokenOf(job), Signal: signal, Age: durationpb.New(at - p.at)}
		if err := l.checks.Ping(l.ctx, request); err != nil {
			c.t.Errorf("the ping of %s at %v: %v", job.name, p.at, err)
		}
	}
}
