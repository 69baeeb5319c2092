package places

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/health"
)

// placed returns a target from a line such as "shop Up a=20 eu/b=fail". Each vote has a node, which
// may follow its zone, and a result: the milliseconds of a pass, "fail", "missing", or "suspect"
// for a failure that does not count. "disk@a" is a target with eachNode.
func placed(line string) *musterv1.CheckTarget {
	fields := strings.Fields(line)
	name, node, _ := strings.Cut(fields[0], "@")
	verdict := musterv1.CheckVerdict_value["CHECK_VERDICT_"+strings.ToUpper(fields[1])]
	t := &musterv1.CheckTarget{Check: name, Node: node, Target: "tcp://a:1", Verdict: musterv1.CheckVerdict(verdict)}
	for _, field := range fields[2:] {
		node, result, _ := strings.Cut(field, "=")
		v := &musterv1.NodeVote{Node: node, Vote: musterv1.Vote_VOTE_MISSING, Cause: &musterv1.CheckAttempt{}}
		if zone, node, found := strings.Cut(node, "/"); found {
			v.Zone, v.Node = zone, node
		}
		switch ms, err := strconv.Atoi(result); {
		case err == nil:
			v.Vote, v.Cause.Duration = musterv1.Vote_VOTE_PASS, durationpb.New(time.Duration(ms)*time.Millisecond)
		case result == "fail":
			v.Vote = musterv1.Vote_VOTE_FAIL
		case result == "suspect":
			v.Cause.Outcome = musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE
		}
		t.Votes = append(t.Votes, v)
	}
	return t
}

// clusterOf returns the targets of some lines, with the worst first.
func clusterOf(lines ...string) (c Cluster) {
	for _, line := range lines {
		t := placed(line)
		c.Targets = append(c.Targets, NewRow(&Target{CheckTarget: t, Title: t.GetCheck(), State: health.OfTarget(t)}, nil))
	}
	slices.SortStableFunc(c.Targets, func(a, b *Row) int { return int(b.State.Level - a.State.Level) })
	return c
}

// gridText returns the heading and the first rows of a grid. A place has its numbers of failing and
// slow votes.
func gridText(c Cluster, by, zone string, room int) []string {
	g := NewGrid(c, by, zone, room)
	g = g.Show(g.Rows[:min(room, len(g.Rows))])
	var heading []string
	for _, p := range g.Places {
		heading = append(heading, strings.TrimSpace(fmt.Sprintf("%s %d %d %s", p.Name, p.Failing, p.Slow, p.State.Word)))
	}
	lines := []string{strings.Join(heading, ", ")}
	for _, r := range g.Rows {
		var cells []string
		for _, c := range r.Cells {
			cells = append(cells, strings.TrimSpace(c.Text+" "+c.Note))
		}
		lines = append(lines, r.Title+": "+strings.Join(cells, ", "))
	}
	return lines
}

func TestGridShowsABadPlaceAsAColumnAndAnOutageAsARow(t *testing.T) {
	for name, c := range map[string]struct {
		by, zone      string
		targets, want []string
	}{
		"an outage blames no place": {
			targets: []string{"ok Up a=20 b=20", "out Down a=fail b=fail c=20", "partial Up a=20 b=20 c=fail"},
			want:    []string{"c 1 0, a 0 0, b 0 0", "out: 20ms, Fail, Fail", "partial: Fail, 20ms, 20ms", "ok: , 20ms, 20ms"},
		},
		"a suspect node stays red": {
			targets: []string{"x Up a=20 b=missing c=suspect"},
			want:    []string{"c 1 0, b 0 0, a 0 0", "x: Fail, no vote, 20ms"},
		},
		"slow is relative, and more than noise": {
			targets: []string{"far Up a=20 b=300 c=310", "noise Up a=1 b=1 c=40", "one Up a=20 b=30 c=100"},
			want:    []string{"a 0 0, b 0 0, c 0 1", "far: 20ms, 300ms, 310ms", "noise: 1.0ms, 1.0ms, 40ms", "one: 20ms, 30ms, 100ms 4×"},
		},
		"eachNode is one row": {
			targets: []string{"disk@a Up a=10", "disk@b Down b=fail", "disk@c Up c=10"},
			want:    []string{"b 1 0, a 0 0, c 0 0", "disk: Fail, 10ms, 10ms"},
		},
		"a zone has its worst node, and is compared with other zones": {
			by: "zone", targets: []string{"x Up eu/a=20 us/b=fail us/c=30", "y Up eu/a=20 us/b=200 us/c=210", "z Up eu/a=20 d=20"},
			want: []string{"us 1 2, eu 0 0, no zone 0 0", "x: Fail 1 of 2, 20ms, ", "y: 210ms 10×, 20ms, ", "z: , 20ms, 20ms"},
		},
		"the nodes of one zone": {
			zone: "us", targets: []string{"x Up eu/a=20 us/b=fail us/c=30", "z Up eu/a=20 d=20"},
			want: []string{"b 1 0, c 0 0, Others 0 0", "x: Fail, 30ms, 20ms"},
		},
	} {
		if got := gridText(clusterOf(c.targets...), c.by, c.zone, 100); !slices.Equal(got, c.want) {
			t.Errorf("%s:\n got %q\nwant %q", name, got, c.want)
		}
	}
}

func TestGridKeepsALostNodeAndLeavesOutJobs(t *testing.T) {
	c := clusterOf("job Down", "x Up a=20", "y Up a=20 b=suspect")
	c.Lost = map[string]LostNode{"b": {State: health.State{Level: health.Failing, Word: "Lost"}}}
	c.Targets[0] = NewRow(&Target{CheckTarget: &musterv1.CheckTarget{Target: "push://job"}}, nil)
	want := []string{"b 0 0 Lost, a 0 0", "x: , 20ms", "y: no vote, 20ms"}
	if got := gridText(c, "", "", 100); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestGridOfManyNodesBeginsWithTheBadOneAndLosesNoVote(t *testing.T) {
	const nodes = 100
	var lines []string
	for i := range 3 * nodes {
		line := fmt.Sprintf("t%03d Up", i)
		for n := i; n < i+3; n++ {
			result := "20"
			if n%nodes == 77 {
				result = "fail"
			}
			line += fmt.Sprintf(" z%d/n%d=%s", n%nodes%3, n%nodes, result)
		}
		lines = append(lines, line)
	}
	c := clusterOf(lines...)
	for by, want := range map[string]string{"node": "n77 9 0,", "": "z2 9 0,"} {
		if got := gridText(c, by, "", 6); !strings.HasPrefix(got[0], want) || !strings.HasPrefix(got[1], "t075: Fail") {
			t.Errorf("by %q: got %q", by, got)
		}
		g, votes := NewGrid(c, by, "", 6), 0
		for _, p := range g.Places {
			votes += p.Votes
		}
		if len(g.Places) > maxPlaces || votes != 3*len(lines) {
			t.Errorf("by %q: %d places have %d votes", by, len(g.Places), votes)
		}
	}
}
