package push

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// NoteRefusal notes a ping that did not count, for example because of its HTTP method. Most jobs
// don't show such a response to their owner.
// So the messages about the job's silence name the last refusal, until a run ends. It changes no
// state and no deadline.
func (j *Job) NoteRefusal(reason string, arrived time.Time) {
	j.refusal = fmt.Sprintf("; a ping at %s was refused: %s", spec.FormatUTC(arrived), reason)
}
