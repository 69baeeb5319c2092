package placement

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// nodeWithImages returns a Ready node that stores the given images and runs the given number of
// pods. All pods have the given owner.
func nodeWithImages(name string, pods int, owner string, images ...string) Node {
	n := ready(name)
	n.Images = []spec.NodeImage{{Names: images}}
	for range pods {
		n.Bound = append(n.Bound, Bound{Owner: owner})
	}
	return n
}

func noSpaceFor(image string) func(*Node) { return func(n *Node) { n.NoSpaceFor = []string{image} } }

func TestPlacementPrefersNodesWithTheImages(t *testing.T) {
	app := []string{"app"}
	a := ready("a")
	withImage := nodeWithImages("b", 0, "", "app")
	for name, tt := range map[string]struct {
		nodes []Node
		pod   Pod
		want  string // the nodes chosen for consecutive copies of the pod
	}{
		"new pods don't pile up":           {[]Node{a, withImage}, Pod{Images: app}, "b b b a b a"},
		"pods with requests don't pile up": {[]Node{a, withImage}, Pod{Images: app, Requests: spec.ResourceList{MilliCPU: 10}}, "b b b a b a"},
		"new replicas spread":              {[]Node{a, withImage}, Pod{Images: app, Owner: "o"}, "b a b a"},
		"all images count": {
			[]Node{nodeWithImages("a", 0, "", "app"), nodeWithImages("b", 1, "", "app", "x")}, Pod{Images: []string{"app", "x"}}, "b"},
		"moving pods fill nodes with the image": {
			[]Node{a, nodeWithImages("b", 8, "o", "app")}, Pod{Images: app, Owner: "o", Moving: true}, "b b a",
		},
		"moving replicas spread over nodes with the image": {
			[]Node{a, nodeWithImages("b", 1, "o", "app"), nodeWithImages("c", 5, "", "app")}, Pod{Images: app, Owner: "o", Moving: true}, "c b c"},
		"policy Never takes a last choice": {
			[]Node{a, with(withImage, func(n *Node) { n.Unreliable = true })}, Pod{Images: app, Owner: "o", NeverPull: true}, "b b"},
		"a full disk is the last choice for a pull": {[]Node{with(a, noSpaceFor("big")), nodeWithImages("b", 9, "")}, Pod{Images: app}, "b a"},
		"a full disk runs cached images":            {[]Node{a, with(withImage, noSpaceFor("big"))}, Pod{Images: app}, "b"},
		"a full disk runs host commands":            {[]Node{with(a, noSpaceFor("big")), withImage}, Pod{}, "a b"},
	} {
		round := NewRound(tt.nodes, []Pod{tt.pod})
		var got []string
		for range strings.FieldsSeq(tt.want) {
			got = append(got, round.Place(&tt.pod).Node)
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: got %v, want %s", name, got, tt.want)
		}
	}
}

const appImage = "docker.io/library/app:1"

func withPulledApp(name string) Node {
	return with(nodeWithImages(name, 0, "", appImage), func(n *Node) { n.ReportsImports = true })
}

func withImportedApp(name string) Node {
	return with(withPulledApp(name), func(n *Node) { n.Images[0].ImportedNames = []string{appImage} })
}

// appReplica returns a pod with appImage, and with a second image that no node has.
func appReplica(policy spec.PullPolicy) Pod {
	containers := []spec.Container{{Image: "app:1", ImagePullPolicy: policy}, {Image: "proxy:1"}}
	return PodOf(&spec.Pod{Meta: spec.Meta{Owner: &spec.OwnerRef{UID: "o"}}, Spec: &spec.PodSpec{Containers: containers}})
}

func TestAnImportedImageComesBeforeSpreading(t *testing.T) {
	a, b := ready("a"), withImportedApp("b")
	for name, tt := range map[string]struct {
		nodes  []Node
		policy spec.PullPolicy
		want   string
	}{
		"one importer":             {[]Node{a, b}, "", "bbb"},
		"two importers":            {[]Node{a, b, withImportedApp("c")}, "", "bcb"},
		"the importer fills up":    {[]Node{a, with(b, func(n *Node) { n.MaxPods = 2 })}, "", "bba"},
		"the importer flaps":       {[]Node{a, with(b, func(n *Node) { n.Unreliable = true })}, "", "bbb"},
		"only pulled":              {[]Node{a, withPulledApp("b")}, "", "aba"},
		"imported and pulled":      {[]Node{withPulledApp("a"), b}, "", "bbb"},
		"each node must pull":      {[]Node{a, b}, spec.PullAlways, "aba"},
		"an old agent has it too":  {[]Node{nodeWithImages("a", 0, "", appImage), b}, "", "aba"},
		"only an old agent has it": {[]Node{a, nodeWithImages("b", 0, "", appImage)}, "", "aba"},
	} {
		p := appReplica(tt.policy)
		got := ""
		for _, r := range Place(tt.nodes, []Pod{p, p, p}) {
			got += r.Node
		}
		if got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestTheStandbyIsANodeThatHasImportedTheImage(t *testing.T) {
	nodes := []Node{withImportedApp("a"), ready("b"), withImportedApp("c")}
	if got := Standbys(nodes, []Group{{Pod: appReplica(""), Nodes: []string{"a"}, Standby: "b"}})[0]; got != "c" {
		t.Errorf("got %q, want c", got)
	}
}

func TestPlacementExplainsWhyAnImageFitsNowhere(t *testing.T) {
	p := PodOf(&spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{Image: "app"}}}})
	got := Place([]Node{
		with(ready("a"), func(n *Node) { n.Lacks, n.NoImages = Images|RunImages, "no overlayfs" }),
		with(ready("b"), func(n *Node) { n.Lacks = RunImages }),
		with(ready("c"), noSpaceFor("docker.io/library/app:latest")),
	}, []Pod{p})[0].Why
	const want = "0/3 nodes fit: 1 can't run images (no overlayfs), 1 ignoring images (--images=ignore) while a container has no command, " +
		"1 with no space left for image docker.io/library/app:latest"
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestIndexAndScanRankImagesLikeAFullSearch(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes, pods := draw(t)
		images := rapid.SampledFrom([][]string{nil, {"x"}, {"y"}, {"x", "y"}})
		for i := range nodes {
			nodes[i].Images = []spec.NodeImage{{Names: images.Draw(t, "stored")}}
			nodes[i].Images[0].ImportedNames = images.Draw(t, "imported")
			nodes[i].ReportsImports = true
			nodes[i].NoSpaceFor = rapid.SampledFrom([][]string{nil, nil, {"y"}}).Draw(t, "no space")
		}
		for i := range rapid.SampledFrom([]int{0, 0, 0, maxPreranked + 1}).Draw(t, "more nodes with the image") {
			nodes = append(nodes, nodeWithImages(fmt.Sprint("m", i), 5, "a", "x"))
		}
		spread := rapid.SampledFrom([][]spec.SpreadConstraint{
			nil, {{MaxSkew: 1, TopologyKey: "disk", WhenUnsatisfiable: spec.ScheduleAnyway, Selector: &spec.Selector{}}},
		}).Draw(t, "spread")
		for i := range pods {
			p, kind := &pods[i], rapid.IntRange(0, 2).Draw(t, "urgency")
			p.Images = images.Draw(t, "images")
			p.LocalImages = p.Images
			p.Moving = kind == 1
			p.NeverPull = kind == 2
			p.Spread = spread
			p.Template = rapid.SampledFrom([]string{"", "new"}).Draw(t, "template")
		}
		if diff := cmp.Diff(placeNaively(nodes, pods), Place(nodes, pods)); diff != "" {
			t.Fatal(diff)
		}
	})
}

func TestStandbyIsAnotherNodeThatThePodCouldMoveTo(t *testing.T) {
	withImage := nodeWithImages("b", 0, "", "app")
	for name, tt := range map[string]struct {
		change         func(*Node)
		previous, want string
	}{
		"it has the image":       {func(*Node) {}, "", "b"},
		"c has not pulled yet":   {func(*Node) {}, "c", "b"},
		"b stays while it pulls": {func(n *Node) { n.Images = nil }, "b", "b"},
		"c stays while it pulls": {func(n *Node) { n.Images = nil }, "c", "c"},
		"the pod moved there":    {func(*Node) {}, "a", "b"},
		"lost":                   {func(n *Node) { n.Ready = false }, "b", "c"},
		"cordoned":               {func(n *Node) { n.Cordoned = true }, "b", "c"},
		"tainted":                {func(n *Node) { n.Taints = []spec.Taint{{Key: "k", Effect: spec.NoSchedule}} }, "b", "c"},
		"less preferred":         {func(n *Node) { n.Taints = []spec.Taint{{Key: "k", Effect: spec.PreferNoSchedule}} }, "b", "c"},
		"at the pod limit":       {func(n *Node) { n.MaxPods = 0 }, "b", "c"},
		"ignoring images":        {func(n *Node) { n.Lacks = RunImages }, "b", "c"},
		"the image didn't fit":   {noSpaceFor("app"), "b", "c"},
	} {
		nodes := []Node{nodeWithImages("a", 1, "", "app"), with(withImage, tt.change), ready("c")}
		if got := Standbys(nodes, []Group{{Pod{Images: []string{"app"}}, []string{"a"}, tt.previous}})[0]; got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestStandbyImagesOfANodeAreLimited(t *testing.T) {
	var groups []Group
	for i := range spec.MaxStandbyImages + 1 {
		groups = append(groups, Group{Pod: Pod{Images: []string{fmt.Sprint(i)}}})
	}
	got := Standbys([]Node{ready("a")}, append(groups, groups[0]))[spec.MaxStandbyImages-1:]
	if diff := cmp.Diff([]string{"a", "", "a"}, got); diff != "" {
		t.Errorf("the last image within the limit, one more, and the first again:\n%s", diff)
	}
}

// BenchmarkImages uses 5,000 nodes and 150,000 pods. The pods form 15,000 groups, and each group
// has a different image.
func BenchmarkImages(b *testing.B) {
	nodes, groups := make([]Node, 5000), make([]Group, 15_000)
	for i := range nodes {
		nodes[i] = with(ready(fmt.Sprint("n", i)), func(n *Node) { n.MaxPods = 100 })
	}
	var moving []Pod
	for i := range groups {
		g := &groups[i]
		g.Pod = Pod{Owner: fmt.Sprint(i), Images: []string{fmt.Sprint("registry.example.com/app:", i)}, Moving: true}
		for j := range 10 {
			n := &nodes[(i*10+j)%len(nodes)]
			n.Bound, n.Images = append(n.Bound, Bound{Owner: g.Pod.Owner}), append(n.Images, spec.NodeImage{Names: g.Pod.Images})
			g.Nodes = append(g.Nodes, n.Name)
		}
		moving = append(moving, g.Pod)
	}
	b.Run("standbys", func(b *testing.B) {
		for b.Loop() {
			Standbys(nodes, groups)
		}
	})
	b.Run("move 1000 pods", func(b *testing.B) {
		for b.Loop() {
			Place(nodes, moving[:1000])
		}
	})
}

func TestRootInAnImageNeedsANodeThatRunsImagesOrIsPrivileged(t *testing.T) {
	root := spec.ContainerSecurity{RunAsUser: new(int64)}
	p := &spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{Image: "app", Command: []string{"id"}, Security: root}}}}
	for info, want := range map[*spec.NodeInfo]bool{
		{Images: spec.ImagesRun}: true, {Images: spec.ImagesIgnore}: false, {Images: spec.ImagesIgnore, PrivilegedPods: true}: true,
	} {
		if got := PodOf(p).Needs&MissingFeatures(info) == 0; got != want {
			t.Errorf("images %s, privileged %v: fits is %v", info.Images, info.PrivilegedPods, got)
		}
	}
}

func TestANewPodWaitsForItsPredecessorOnTheNodeWithTheImportedImage(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(importer *Node, p *Pod)
		want   string
	}{
		"the predecessor is terminating": {func(*Node, *Pod) {}, ""},
		"the predecessor remains":        {func(n *Node, _ *Pod) { n.Bound[0].Terminating = false }, "a"},
		"the pod of another workload":    {func(n *Node, _ *Pod) { n.Bound[0].Owner = "other" }, "a"},
		"the importer is cordoned":       {func(n *Node, _ *Pod) { n.Cordoned = true }, "a"},
		"the importer is not ready":      {func(n *Node, _ *Pod) { n.Ready = false }, "a"},
		"the image was pulled":           {func(n *Node, _ *Pod) { n.Images[0].ImportedNames = nil }, "a"},
		"the pod fails over":             {func(_ *Node, p *Pod) { p.Moving = true }, "a"},
	} {
		p := appReplica("")
		importer := withImportedApp("b")
		importer.MaxPods = 1
		importer.Bound = []Bound{{Owner: p.Owner, Terminating: true}}
		tt.change(&importer, &p)
		got := Place([]Node{ready("a"), importer}, []Pod{p, p})
		if got[0].Node != tt.want || got[1] != got[0] {
			t.Errorf("%s: got %+v, want the node %q twice", name, got, tt.want)
		}
	}
}
