package convert

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
)

// namesByTarget returns the name of each target's check. It fails if two checks have the same name.
func namesByTarget(t *testing.T, r result) map[string]string {
	t.Helper()
	if unique := slices.Compact(slices.Sorted(slices.Values(names(r)))); len(unique) != len(r.checks) || r.problems != "" {
		t.Fatalf("got the names %v and the problems %q", names(r), r.problems)
	}
	byTarget := map[string]string{}
	for _, c := range r.checks {
		for _, target := range c.Spec.Targets {
			byTarget[target] = c.Name
		}
	}
	return byTarget
}

// entry is an endpoint or a list of targets, in YAML.
type entry struct {
	text string
	// rivalry is the same for entries that would get the same plain name. It is "" if the name must
	// never depend on others.
	rivalry string
}

// testStableNames converts random selections of the entries, in random orders. Each entry has one
// target of its own.
func testStableNames(t *testing.T, entries []entry, convert func(texts []string) result) {
	owners := map[string]string{}
	known := map[string]string{}
	rounds := 100
	if testing.Short() {
		rounds = 15
	}
	for seed := range rounds {
		order := rapid.Permutation(entries).Example(seed)
		selected := order[:1+seed%len(order)]
		var texts []string
		rivals := map[string]int{}
		for _, e := range selected {
			texts = append(texts, e.text)
			rivals[e.rivalry]++
		}
		byTarget := namesByTarget(t, convert(texts))
		if len(byTarget) != len(selected) {
			t.Fatalf("got the checks %v for %q", byTarget, texts)
		}
		for target, name := range byTarget {
			e := selected[slices.IndexFunc(selected, func(e entry) bool { return strings.Contains(e.text, strings.TrimPrefix(target, "icmp://")) })]
			hasRival := e.rivalry != "" && rivals[e.rivalry] > 1
			situation := fmt.Sprint(target, " with a rival: ", hasRival)
			if before, found := known[situation]; found && before != name {
				t.Fatalf("%s had the name %s, and now has %s", situation, before, name)
			}
			known[situation] = name
			if name == e.rivalry {
				if hasRival {
					t.Fatalf("%s has the name %s, which another entry also wants", target, name)
				}
				continue
			}
			if owner, found := owners[name]; found && owner != target {
				t.Fatalf("the name %s has moved from %s to %s", name, owner, target)
			}
			owners[name] = target
		}
	}
}

func TestOtherEndpointsNeitherChangeNorTakeAName(t *testing.T) {
	var entries []entry
	long := strings.Repeat("x", 50)
	for i, row := range [][2]string{
		{"name: Магазин"}, {"name: Почта"}, {"name: Магазин, group: Почта"}, {"name: 商店 1"}, {"name: 邮件 1"}, {"name: Café"}, {"name: Cafè"},
		{"name: 🔴 db"}, {"name: 🟢 db"}, {"name: db"}, {"name: caf"}, {"name: check"}, {"name: check-2"}, {"name: my-shop-2"},
		{"name: My Shop", "my-shop"}, {"name: my_shop", "my-shop"}, {"name: Shop, group: My", "my-shop"}, {"name: My/Shop", "my-shop"},
		{"name: " + long + "a", long}, {"name: " + long + "b", long}, {"name: twin", "twin"}, {"name: twin", "twin"},
	} {
		entries = append(entries, entry{fmt.Sprintf("{%s, url: 'icmp://h%d.test', conditions: ['[CONNECTED] == true']}", row[0], i), row[1]})
	}
	testStableNames(t, entries, func(texts []string) result { return translate(t, "gatus", "endpoints: ["+strings.Join(texts, ",")+"]") })
}

func TestOtherGroupsOfAJobNeitherChangeNorTakeAName(t *testing.T) {
	var entries []entry
	for i, labels := range []string{"", "team: a", "team: b", "team: a, site: x", "team: Я", "team: a, __param_module: other"} {
		entries = append(entries, entry{fmt.Sprintf("{targets: [h%d.test], labels: {%s}}", i, labels), "j"})
	}
	testStableNames(t, entries, func(texts []string) result {
		return translate(t, "blackbox", "modules: {m: {prober: icmp}, other: {prober: icmp}}",
			"scrape_configs: [{job_name: j, metrics_path: /probe, params: {module: [m]}, static_configs: ["+strings.Join(texts, ",")+"]}]")
	})
}

func TestUniqueASCIITitlesHaveNoHash(t *testing.T) {
	for title, want := range map[string]string{
		"name: My Shop!": "my-shop", "name: API, group: Core": "core-api", "name: '???'": "check", "name: 010": "010", "name: 1.10": "1-10",
		"name: off": "off", "name: " + strings.Repeat("long-", 20): strings.Repeat("long-", 9) + "long",
	} {
		r := translate(t, "gatus", "endpoints: [{"+title+", url: 'icmp://a.test', conditions: ['[CONNECTED] == true']}]")
		if !slices.Equal(names(r), []string{want}) {
			t.Errorf("%s: got %v, want %s", title, names(r), want)
		}
	}
}

// A new hash would rename the checks of users.
func TestHashesInNamesStayTheSame(t *testing.T) {
	r := translate(t, "gatus", "endpoints: [{name: Магазин, url: 'icmp://a.test', conditions: ['[CONNECTED] == true']}]")
	got := names(r)
	r = translate(t, "blackbox", "modules: {http_2xx: {prober: icmp}}",
		"scrape_configs: [{job_name: j, metrics_path: /probe, static_configs: [{targets: [a]}, {targets: [b], labels: {c: d}}]}]")
	got = append(got, names(r)...)
	if want := []string{"check-9c780fd1", "j-179330cd", "j-5afa7e3b"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestEqualEndpointsGetDifferentNames(t *testing.T) {
	r := translate(t, "gatus", "endpoints: [&e {name: a, url: 'icmp://a.test', conditions: ['[CONNECTED] == true']}, *e, *e]")
	namesByTarget(t, r)
	if len(r.checks) != 3 {
		t.Errorf("got the checks %v", names(r))
	}
}

func TestNewTargetsAndTimesRenameNoCheckOfAJob(t *testing.T) {
	convert := func(settings, lists string) map[string]string {
		return namesByTarget(t, translate(t, "blackbox", "modules: {http_2xx: {prober: http}}",
			"scrape_configs: [{job_name: j, metrics_path: /probe, "+settings+"static_configs: ["+lists+"]}]"))
	}
	before := convert("", `{targets: [a, "me:pw@b", "me:pw@c"]}, {targets: [d], labels: {team: x}}`)
	after := convert("scrape_interval: 2m, ", `{targets: [e], labels: {team: x}}, {targets: [f, d], labels: {team: x}},
		{targets: ["me:new@c", g, "me:pw@b", a]}`)
	maps.DeleteFunc(after, func(target, _ string) bool { return before[target] == "" })
	if !maps.Equal(before, after) {
		t.Errorf("the names were %v, and are now %v", before, after)
	}
}

func TestProbesWithOneNameDifferByTheirNamespaces(t *testing.T) {
	probe := func(name string) string {
		return "---\n{metadata: {name: p, namespace: " + name + "}, spec: {targets: {staticConfig: {static: [" + name + "]}}}}\n"
	}
	const modules = "modules: {http_2xx: {prober: http}}"
	before := namesByTarget(t, translate(t, "blackbox", modules, probe("a")+probe("b")))
	after := namesByTarget(t, translate(t, "blackbox", modules, probe("b")+probe("a")))
	if len(before) != 2 || !maps.Equal(before, after) {
		t.Errorf("the names were %v, and are now %v", before, after)
	}
}

func TestTooManyTargetsAreSplitWithoutRegardToTheirOrder(t *testing.T) {
	var targets []string
	for i := range check.MaxTargets + 2 {
		targets = append(targets, fmt.Sprintf("h%d.test", i))
	}
	convert := func(targets []string) map[string]string {
		return namesByTarget(t, translate(t, "blackbox", "modules: {m: {prober: icmp}}", probeJob(strings.Join(targets, ","))))
	}
	before, after := convert(targets[1:]), convert(targets)
	delete(after, "icmp://h0.test")
	if len(before) != check.MaxTargets+1 || !maps.Equal(before, after) {
		t.Errorf("got %d targets, or a new first target has moved others", len(before))
	}
}
