package admin

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/dustin/go-humanize/english"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// silencesTimeout limits how long the list of silences may delay a status or a revocation.
const silencesTimeout = 5 * time.Second

// listSilences returns the silences and acknowledgements. They only add to a command's output, so
// an error becomes a warning.
func listSilences(ctx context.Context, c *object.Client) []*musterv1.Silence {
	ctx, cancel := context.WithTimeout(ctx, silencesTimeout)
	defer cancel()
	silences, _, err := object.ListAll[*musterv1.Silence](ctx, c, kind.Silence, kind.Request{})
	if err != nil {
		c.Warnings = append(c.Warnings, "cannot list the silences: "+apicall.Explain(err))
	}
	return silences
}

// printSilencesOf names the silences that outlast the revocation of their author.
func printSilencesOf(out io.Writer, user string, silences []*musterv1.Silence) {
	for _, s := range silences {
		if s.GetSpec().GetCreatedBy() == user {
			fmt.Fprintf(out, "%s stays %s: \"muster delete silence/%s\" ends that\n",
				display.SilenceSubject(s), display.Silenced(s), s.GetMeta().GetName())
		}
	}
}

type silenceCounts struct {
	Silences         int `json:"silences,omitempty"`
	Acknowledgements int `json:"acknowledgements,omitempty"`
}

func countSilences(silences []*musterv1.Silence) (counts silenceCounts) {
	for _, s := range silences {
		if s.GetSpec().GetAcknowledgement() == nil {
			counts.Silences++
		} else {
			counts.Acknowledgements++
		}
	}
	return counts
}

func (c silenceCounts) line() string {
	return fmt.Sprintf(`%s, %s: see "muster get silences"`,
		english.Plural(c.Silences, "silence", ""), english.Plural(c.Acknowledgements, "acknowledgement", ""))
}
