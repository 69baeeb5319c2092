package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/integrations/discovery/targetlist"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Files is a [Source] that reads files in the format of Prometheus' file_sd.
type Files struct {
	ListOptions
	// Patterns are the names of the files, or patterns for [path/filepath.Glob].
	Patterns []string
}

func (f Files) open() (reader, error) {
	return f.reader(func(context.Context, *round) ([]targetlist.List, error) { return targetlist.ReadFiles(f.Patterns...) })
}

// HTTP is a [Source] that requests a list in the format of Prometheus' http_sd.
type HTTP struct {
	ListOptions
	// URL begins with http:// or https://. It may have a user and a password.
	URL string
	// AuthorizationFile has the value of the header Authorization, in at most 16 KiB. Each round
	// reads it. It may be "".
	AuthorizationFile string
}

func (h HTTP) open() (reader, error) {
	if !isWebURL(h.URL) {
		return nil, errors.New("want one URL with http:// or https://")
	}
	return h.reader(func(ctx context.Context, r *round) ([]targetlist.List, error) {
		return download(ctx, r, h.URL, h.AuthorizationFile)
	})
}

// ListOptions say how a list of targets becomes checks.
type ListOptions struct {
	// Scheme is for targets without one, such as "tcp" or "https". It is required.
	Scheme string
	// Module selects the groups that have this value in [LabelModule]. "" selects all.
	Module string
}

func (o ListOptions) reader(read func(context.Context, *round) ([]targetlist.List, error)) (reader, error) {
	if check.HandlerOf(o.Scheme) == "" || strings.Contains(o.Scheme, ":") {
		return nil, fmt.Errorf("--scheme %q: want a scheme of checks, such as tcp, https or icmp", o.Scheme)
	}
	return func(ctx context.Context, r *round) error {
		lists, err := read(ctx, r)
		if err != nil {
			return err
		}
		r.addSets(r.groupTargets(lists, o.Scheme, o.Module))
		return nil
	}, nil
}

// jsonType matches the content types that Prometheus accepts.
var jsonType = regexp.MustCompile(`(?i)^application/json(;\s*charset="?utf-8"?)?$`)

// download requests a list of targets. authorizationFile is the value of --authorization-file, and
// may be "".
func download(ctx context.Context, r *round, address, authorizationFile string) (lists []targetlist.List, err error) {
	header := http.Header{"Accept": {"application/json"}, "X-Prometheus-Refresh-Interval-Seconds": {fmt.Sprint(r.Interval.Seconds())}}
	if authorizationFile != "" {
		// This cannot fail, because isWebURL has already accepted the address.
		if u, _ := url.Parse(address); u.User != nil {
			return nil, errors.New("--authorization-file: the URL must not have a user too")
		}
		value, err := readAuthorization(authorizationFile)
		if err != nil {
			return nil, fmt.Errorf("--authorization-file: %w", err)
		}
		header.Set("Authorization", value)
	}
	err = get(ctx, address, header, func(resp *http.Response) error {
		host, contentType := resp.Request.URL.Host, resp.Header.Get("Content-Type")
		if resp.StatusCode != http.StatusOK || !jsonType.MatchString(contentType) {
			return fmt.Errorf("%s: got %d with the Content-Type %.100q, want 200 with application/json", host, resp.StatusCode, contentType)
		}
		list, err := targetlist.Read(host, resp.Body)
		lists = append(lists, list)
		return err
	})
	return lists, err
}

// targetSet has the targets that share the same labels and the same protocol handler, such as HTTP
// or TCP.
type targetSet struct {
	labels  map[string]string
	targets map[string]bool
}

// credentials matches the parts of a target that may contain a credential: all text up to an "@",
// and the query. They must not be logged. If a "?" comes before an "@", either may be part of a
// credential, so the whole target matches.
var credentials = regexp.MustCompile(`(?s)^.*\?.*@.*|^.*@|\?.*`)

// groupTargets sorts the valid targets into sets with the same labels and protocol. The key of a
// set is the name of the set's first check.
// That name contains a hash of the labels and the protocol. Each invalid target is reported with
// r.reject.
// module is the value of --module, and may be "".
func (r *round) groupTargets(lists []targetlist.List, scheme, module string) map[string]targetSet {
	sets := map[string]targetSet{}
	modules := map[string]bool{}
	for _, list := range lists {
		count := 0
		for _, group := range list.Groups {
			count += len(group.Targets)
			ownModule := cmp.Or(group.Labels[LabelModule], DefaultModule)
			isSelected := module == "" || module == ownModule
			if !isSelected || len(group.Targets) == 0 {
				continue
			}
			modules[ownModule] = true
			r.warnOfIgnoredLabels(list.Name, group.Labels, module)
			// Drop empty labels and labels that start with "__", as Prometheus does. Such labels
			// often change. The check's name contains a hash of the labels, so each change would
			// rename the check.
			maps.DeleteFunc(group.Labels, func(key, value string) bool { return strings.HasPrefix(key, "__") || value == "" })
			labels := hash(fmt.Sprintf("%+q", group.Labels))
			for _, target := range group.Targets {
				if !hasScheme.MatchString(target) {
					target = targetlist.URL(scheme, target)
				}
				name := r.checkName(hash(labels + string(check.HandlerOf(target))))
				if _, err := check.ParseTarget(target); err != nil {
					r.reject(origin{name: name, title: list.Name}, fmt.Sprintf("the target %.200q %v", credentials.ReplaceAllString(target, "…"), err))
					continue
				}
				if sets[name].targets == nil {
					sets[name] = targetSet{group.Labels, map[string]bool{}}
				}
				sets[name].targets[target] = true
			}
		}
		r.listed(list.Name, count)
		if list.Unfinished {
			r.incomplete = note{list.Name, "the file may be half-written, so nothing is removed until it ends with a newline"}
		}
	}
	if module != "" {
		r.listed("--module "+module, len(modules))
	}
	// The targets keep their checks, because a check with the wrong settings is better than none.
	if len(modules) > 1 {
		r.warn("labels", fmt.Sprintf("one template serves the modules %q of %s: run a source with --module and --template for each",
			slices.Sorted(maps.Keys(modules)), LabelModule))
		r.rejected = true
	}
	return sets
}

// LabelModule is the label with which Prometheus selects a module of blackbox_exporter. That
// exporter uses DefaultModule without it.
const LabelModule, DefaultModule = "__param_module", "http_2xx"

// warnOfIgnoredLabels names the labels that would change what Prometheus probes, or how often. Here
// only the template does that.
// module is the value of --module.
func (r *round) warnOfIgnoredLabels(title string, labels map[string]string, module string) {
	for key, value := range labels {
		isSetting := strings.HasPrefix(key, "__param_") || slices.Contains(scrapeLabels, key)
		switch {
		case !isSetting || value == "":
		case key != LabelModule:
			// The value is left out, because a parameter may be a credential.
			r.warn(title, fmt.Sprintf("the label %.100q has no effect: only the target and --template decide what is probed", key))
		case module == "":
			r.warn(title, fmt.Sprintf("the label %s has no effect: pass --module %.100q, and that module's settings as --template", key, value))
		}
	}
}

// scrapeLabels are the labels that Prometheus reads as settings of a target, apart from the
// parameters of its URL.
var scrapeLabels = []string{"__address__", "__metrics_path__", "__scheme__", "__scrape_interval__", "__scrape_timeout__"}

var hasScheme = regexp.MustCompile(`^\w+://`)

// addSets adds a check for each set. If a set has too many targets for one check, it also adds the
// checks NAME-2, NAME-3 and so on.
//
// A target loses its history when it leaves a check. So a target that is already in a stored check
// stays in that check, and a new URL takes the place of the URL that it replaces.
func (r *round) addSets(sets map[string]targetSet) {
	// The names of a set's checks differ only in the suffix after the hash.
	firstOf := func(name string) string { return name[:min(len(name), len(r.Name)+1+hashDigits)] }
	setOf := func(name string) targetSet { return sets[firstOf(name)] }
	checks := map[string][]string{}
	// These maps have the stored targets that the source does not list, by check and by set.
	unlisted, unlistedOfSet := map[string][]string{}, map[string][]string{}
	for name, stored := range r.stored {
		// unplaced has the targets of the set that have no check yet.
		unplaced := setOf(name).targets
		if unplaced == nil {
			// The source no longer lists any target of this stored check's set. round.plan deletes
			// the check after --prune-after.
			continue
		}
		for _, target := range stored.Spec.GetTargets() {
			if unplaced[target] {
				checks[name] = append(checks[name], target)
			} else {
				unlisted[name] = append(unlisted[name], target)
				unlistedOfSet[firstOf(name)] = append(unlistedOfSet[firstOf(name)], target)
			}
			delete(unplaced, target)
		}
	}
	successors := map[string]map[string]string{}
	for first, targets := range unlistedOfSet {
		successors[first] = r.takeSuccessors(targets, sets[first].targets)
	}
	absences := map[string]check.Absence{}
	for name, targets := range unlisted {
		var next []string
		next, absences[name] = r.resolveUnlisted(r.stored[name], targets, successors[firstOf(name)])
		// If no target is left, round.plan deletes the check after --prune-after.
		if len(next) > 0 {
			checks[name] = append(checks[name], next...)
		}
	}
	for first, set := range sets {
		name, n := first, 1
		for _, target := range slices.Sorted(maps.Keys(set.targets)) {
			for len(checks[name]) == check.MaxTargets {
				n++
				name = fmt.Sprint(first, "-", n)
			}
			checks[name] = append(checks[name], target)
		}
	}
	for name, targets := range checks {
		r.add(origin{
			name: name, title: "check/" + name, labels: setOf(name).labels, targets: targets, spec: r.template.Spec, absence: absences[name],
		})
		// The name of the check is a hash, which means nothing to a person. So the default display
		// name lists the values of the labels.
		if check := r.wanted[name]; check != nil && check.Annotations[spec.AnnotationDisplayName] == "" {
			values := strings.Join(slices.Sorted(maps.Values(check.Labels)), ", ")
			check.Annotations[spec.AnnotationDisplayName] = excerpt.Truncate(values, spec.MaxDisplayName)
		}
	}
}

// takeSuccessors finds the unlisted targets that the source now lists with another URL of the same
// host. It returns the new URLs by the old ones, and removes them from unplaced.
func (r *round) takeSuccessors(unlisted []string, unplaced map[string]bool) map[string]string {
	if !r.mayPrune() {
		return nil
	}
	successors := check.Successors(unlisted, slices.Collect(maps.Keys(unplaced)))
	maps.DeleteFunc(successors, func(old, next string) bool { return next == "" || hostOf(next) != hostOf(old) })
	for _, next := range successors {
		delete(unplaced, next)
	}
	return successors
}

func hostOf(target string) string {
	t, _ := check.ParseTarget(target) // the target is valid
	return canonicalHost(t)
}
