package objects

import (
	"errors"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/apply"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// localDryRun is like serverDryRun, for a viewer or a responder. A dry run needs the same role as
// the write. So localDryRun applies the coordinator's defaults and rules in the client. It lacks
// what depends on the cluster, such as the address of a new Service.
func localDryRun(x object.Manifest, live kind.Message, replace bool) (outcome, kind.Message) {
	if live == nil {
		return localCreate(x, nil)
	}
	if live.GetMeta().GetDeleteTime() != nil {
		return outcome{err: errors.New("it is being deleted")}, nil
	}
	old, err := x.Kind.FromProto(live)
	if err != nil {
		return outcome{err: err}, nil
	}
	value, err := object.WithDefaults(x.Kind, apply.Update(x.Kind, x.Value, live))
	if err != nil {
		return outcome{err: err}, nil
	}
	value.ObjectMeta().GenerateName = old.ObjectMeta().GenerateName
	switch value := value.(type) {
	case *spec.Pod:
		// The coordinator ignores a nodeName that names the node which the scheduler has chosen.
		if value.Spec.NodeName == live.(*musterv1.Pod).GetNode() {
			value.Spec.NodeName = old.(*spec.Pod).Spec.NodeName
		}
	case *silence.Silence:
		value.Spec.CreatedBy = old.(*silence.Silence).Spec.CreatedBy
	case *check.Notice:
		// A new update gets its real time in a later apply, so the client's clock is good enough.
		value.Spec.Updates = check.DateUpdates(value.Spec.Updates, old.(*check.Notice).Spec.Updates, time.Now())
	}
	_, wrong := validation.SplitWarnings(x.Kind.AdmitUpdate(old, value))
	if len(wrong) == 0 {
		return outcome{}, x.Kind.ToProto(value)
	}
	onlyImmutable := true
	for _, f := range wrong {
		onlyImmutable = onlyImmutable && f.Immutable
		err = errors.Join(err, errors.New(f.String()))
	}
	if !replace || !onlyImmutable {
		return outcome{err: err}, nil
	}
	if err := checkReplaceable(x.Kind, live); err != nil {
		return outcome{err: err}, nil
	}
	return localCreate(x, live.GetMeta())
}

// localCreate is like dryRunCreate, in the client.
func localCreate(x object.Manifest, old *musterv1.ObjectMeta) (outcome, kind.Message) {
	value, err := object.WithDefaults(x.Kind, apply.Create(x.Kind, x.Value, old))
	if err != nil {
		return outcome{err: err}, nil
	}
	return outcome{}, x.Kind.ToProto(value)
}
