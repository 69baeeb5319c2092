package metrics

import (
	"encoding/json"
	"net/http"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
)

// Agents serves the agents' metrics addresses in the format of Prometheus' HTTP service discovery.
// A lost node stays in the list until it is deleted, so that Prometheus reports it as down.
// An ephemeral node leaves the list when it shuts down.
func Agents(cache *store.Cache) http.HandlerFunc {
	type group struct {
		Targets []string          `json:"targets"`
		Labels  map[string]string `json:"labels"`
	}
	return func(w http.ResponseWriter, _ *http.Request) {
		// Return an error and not an empty list, because Prometheus then keeps the targets that it
		// has.
		if cache.View().Revision() == 0 {
			http.Error(w, "this coordinator has not read the store yet", http.StatusServiceUnavailable)
			return
		}
		groups := []group{}
		for _, n := range fleet.Nodes(cache.View()) {
			if n.Info != nil && n.Info.HTTPAddress != "" && !n.Retiring() {
				groups = append(groups, group{[]string{n.Info.HTTPAddress}, map[string]string{"node": n.Name}})
			}
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(groups) // fails only if the client has disconnected
	}
}
