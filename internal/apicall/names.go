package apicall

import (
	"log/slog"
	"slices"

	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/sys/dnscache"
)

// KeepNames returns a DNS cache for the host names of target's coordinators. With it, a
// long-running client can reach a new leader even while DNS is down. KeepNames wraps
// target.Learned, so that the cache also gets names that are learned later.
func KeepNames(target *clientconfig.Context, log *slog.Logger) *dnscache.Cache {
	names := dnscache.Open("", log)
	server := []string{target.Server}
	names.Set(slices.Concat(server, target.Coordinators)...)
	save := target.Learned
	target.Learned = func(coordinators []string) {
		names.Set(slices.Concat(server, coordinators)...)
		if save != nil {
			save(coordinators)
		}
	}
	return names
}
