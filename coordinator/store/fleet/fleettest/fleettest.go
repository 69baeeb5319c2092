// Package fleettest lets tests read the pods of a store without an index.
package fleettest

import (
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
)

// Pods returns all pods, sorted by namespace and name.
func Pods(v *store.View) []fleet.Pod {
	var pods []fleet.Pod
	for rec := range v.All(store.Pods) {
		pod, _ := fleet.LookupPod(v, rec.Key.ObjectName())
		pods = append(pods, pod)
	}
	slices.SortFunc(pods, func(a, b fleet.Pod) int { return a.Key().Compare(b.Key()) })
	return pods
}
