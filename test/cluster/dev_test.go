package cluster

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestDevSurvivesTheLossOfItsLeaderAndStartsAgain(t *testing.T) {
	Binary(t)
	t.Parallel()
	s := newShell(t, "")
	dev := " --data-dir " + filepath.Join(s.dir, "dev")
	allVote := func(s *shell) (leader string) {
		out := s.run("muster get coordinators")
		leaders := regexp.MustCompile(`(?m)^(\S+) +Leader +yes `).FindAllStringSubmatch(out, -1)
		if len(leaders) != 1 || len(regexp.MustCompile(`Follower +yes `).FindAllString(out, -1)) != 2 {
			s.t.Fatal("want a leader and two followers")
		}
		return leaders[0][1]
	}
	t.Run("first start", func(t *testing.T) { // the cluster stops when this subtest ends
		s := &shell{t, s.dir, s.env, s.port}
		s.startDev("muster dev --nodes 1 --coordinators 3" + dev)
		leader := allVote(s)
		s.run("muster dev kill " + leader + dev)
		s.eventually("a write", func() bool {
			return s.command(t.Context(), "muster label node node-1 kept=yes --overwrite").Run() == nil
		})
		s.eventually("the warning", func() bool {
			out := s.run("muster status")
			return strings.Contains(out, leader+" is unreachable") && strings.Contains(out, "AT RISK")
		})
	})
	t.Run("second start, without --coordinators", func(t *testing.T) {
		s := &shell{t, s.dir, s.env, s.port}
		s.startDev("muster dev --nodes 1 --check-trace=false" + dev)
		allVote(s)
		s.eventually("the agent has the flag", func() bool {
			out, _ := s.command(t.Context(), "muster probe now tcp://127.0.0.1:1 --trace").Output()
			return strings.Contains(string(out), "--check-trace=false")
		})
		if s.run("muster get nodes -l kept=yes -o name") != "node/node-1" {
			t.Error("the label is lost")
		}
	})
	s.run("muster dev cleanup" + dev)
	if left, _ := filepath.Glob(filepath.Join(s.dir, "dev*")); len(left) > 0 {
		t.Errorf("cleanup has left %v", left)
	}
}
