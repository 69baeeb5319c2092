package coordinator

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader"
)

// traces records an OpenTelemetry trace for each move of a pod to another node. It has a root span
// "failover" and one child span per phase.
type traces struct{ tracer trace.Tracer }

// Moved emits the trace of a pod's move after the move has ended. The spans are backdated to the
// times of its phases.
func (t *traces) Moved(m *failover.Move, now time.Duration, outcome string) {
	spans := m.Spans(now, time.Now())
	if len(spans) == 0 {
		return
	}
	attributes := trace.WithAttributes(
		attribute.String("id", m.ID), attribute.String("node", m.From), attribute.String("cause", m.Cause),
		attribute.String("class", string(m.Class)), attribute.String("pod", m.Pod.String()),
		attribute.String("from", m.From), attribute.String("to", m.To), attribute.String("outcome", outcome),
	)
	ctx, root := t.tracer.Start(context.Background(), "failover", trace.WithNewRoot(), trace.WithTimestamp(spans[0].Start), attributes)
	for _, s := range spans {
		_, phase := t.tracer.Start(ctx, s.Phase, trace.WithTimestamp(s.Start))
		if !s.Reached {
			phase.SetStatus(codes.Error, outcome)
		}
		phase.End(trace.WithTimestamp(s.End))
	}
	if outcome != leader.OutcomeReady {
		root.SetStatus(codes.Error, outcome)
	}
	root.End(trace.WithTimestamp(spans[len(spans)-1].End))
}
