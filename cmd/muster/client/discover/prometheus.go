package discover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/targetlist"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func fileCommand(env cli.Env) *cobra.Command {
	return withLists(env, &cobra.Command{
		Use: "file FILE… --name NAME", Args: cobra.MinimumNArgs(1), Short: "Follow files in the format of Prometheus' file_sd",
		Long:    "Keep a check for each set of labels and handler in the files, which are JSON or YAML. A FILE may be a pattern.",
		Example: "  muster discover file 'targets/*.yml' --name sites --scheme https --template site.yaml",
	}, func(_ context.Context, _ *round, patterns []string) ([]targetlist.List, error) {
		return targetlist.ReadFiles(patterns...)
	})
}

func httpCommand(env cli.Env) *cobra.Command {
	isURL := func(_ *cobra.Command, args []string) error {
		if len(args) != 1 || !isWebURL(args[0]) {
			return errors.New("want one URL with http:// or https://")
		}
		return nil
	}
	return withLists(env, &cobra.Command{
		Use: "http URL --name NAME", Args: isURL, Short: "Follow a URL in the format of Prometheus' http_sd",
		Long:    "Keep a check for each set of labels and handler in the response. The URL may have a user and a password.",
		Example: "  muster discover http https://inventory.example.com/targets --name hosts --scheme icmp",
	}, download)
}

// withLists is like withSource, for a source that reads lists of targets.
func withLists(env cli.Env, cmd *cobra.Command, read func(context.Context, *round, []string) ([]targetlist.List, error)) *cobra.Command {
	scheme := cmd.Flags().String("scheme", "tcp", "scheme for targets without one, such as https or icmp")
	return withSource(env, cmd, func(args []string) (source, error) {
		if check.HandlerOf(*scheme) == "" || strings.Contains(*scheme, ":") {
			return nil, fmt.Errorf("--scheme %q: want a scheme of checks, such as tcp, https or icmp", *scheme)
		}
		return func(ctx context.Context, r *round) error {
			lists, err := read(ctx, r, args)
			r.addSets(r.groupTargets(lists, *scheme))
			return err
		}, nil
	})
}

// jsonType matches the content types that Prometheus accepts.
var jsonType = regexp.MustCompile(`(?i)^application/json(;\s*charset="?utf-8"?)?$`)

func download(ctx context.Context, r *round, args []string) (lists []targetlist.List, err error) {
	header := http.Header{"Accept": {"application/json"}, "X-Prometheus-Refresh-Interval-Seconds": {fmt.Sprint(r.interval.Seconds())}}
	err = get(ctx, args[0], header, func(resp *http.Response) error {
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

// targetSet has the targets that share the same labels and the same protocol handler, such as HTTP or TCP.
type targetSet struct {
	labels  map[string]string
	targets map[string]bool
}

// credentials matches the parts of a target that may contain a credential: all text up to an "@", and the query. They must not be
// logged.
var credentials = regexp.MustCompile(`(?s)^.*@|\?.*`)

// groupTargets sorts the valid targets into sets with the same labels and protocol. The key of a set is the name of the set's first check.
// That name contains a hash of the labels and the protocol. Each invalid target is reported with r.reject.
func (r *round) groupTargets(lists []targetlist.List, scheme string) map[string]targetSet {
	sets := map[string]targetSet{}
	for _, list := range lists {
		count := 0
		for _, group := range list.Groups {
			// Drop empty labels and labels that start with "__", as Prometheus does. Such labels often change. The check's name contains a hash of
			// the labels, so each change would rename the check.
			maps.DeleteFunc(group.Labels, func(key, value string) bool { return strings.HasPrefix(key, "__") || value == "" })
			labels := hash(fmt.Sprintf("%+q", group.Labels))
			count += len(group.Targets)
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
	return sets
}

var hasScheme = regexp.MustCompile(`^\w+://`)

// addSets adds a check for each set. If a set has too many targets for one check, it also adds the checks NAME-2, NAME-3 and so on.
//
// A target loses its history when it leaves a check. So a target that is already in a stored check stays in that check. If
// the source no longer lists a target, the target stays until the source has been read once more. The reason is that a
// source file may have been only half written.
func (r *round) addSets(sets map[string]targetSet) {
	// The names of a set's checks differ only in the suffix after the hash.
	setOf := func(name string) targetSet { return sets[name[:min(len(name), len(r.name)+1+hashDigits)]] }
	checks := map[string][]string{}
	for name, stored := range r.stored {
		// unplaced has the targets of the set that have no check yet.
		unplaced := setOf(name).targets
		if unplaced == nil {
			// The source no longer lists any target of this stored check's set. round.plan deletes the check after --prune-after.
			continue
		}
		for _, target := range stored.Spec.GetTargets() {
			if unplaced[target] || !r.isGone(name+" "+target, min(r.pruneAfter, r.interval)) {
				checks[name] = append(checks[name], target)
			}
			delete(unplaced, target)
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
		r.add(origin{name, "check/" + name, setOf(name).labels, targets, r.template.Spec})
		// The name of the check is a hash, which means nothing to a person. So the default display name lists the values of the labels.
		if check := r.wanted[name]; check != nil && check.Annotations[spec.AnnotationDisplayName] == "" {
			values := strings.Join(slices.Sorted(maps.Values(check.Labels)), ", ")
			check.Annotations[spec.AnnotationDisplayName] = excerpt.Truncate(values, spec.MaxDisplayName)
		}
	}
}
