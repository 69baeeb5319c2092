package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// Print the failing probes of the cluster that the muster command uses.
func Example() {
	c, err := client.FromConfig("", "")
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	failing := &musterv1.ListProbesRequest{Filter: &musterv1.ProbeFilter{Verdict: musterv1.ProbeResult_PROBE_RESULT_FAILURE}}
	for probe, err := range client.List[*musterv1.ProbeState](context.Background(), c, failing) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(probe.GetPod().GetName(), probe.GetCause().GetOutput())
	}
	// Output: db connection refused
}

// Keep a map of all probes, and know when it is up to date.
func ExampleWatch() {
	c, err := client.FromConfig("", "")
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	probes := map[string]*musterv1.ProbeState{}
	for event, err := range client.Watch[*musterv1.ProbeState](context.Background(), c, &musterv1.WatchProbesRequest{}) {
		if err != nil {
			log.Fatal(err)
		}
		switch event.Type {
		case client.Added, client.Modified:
			probes[event.Key] = event.Object
		case client.Deleted:
			delete(probes, event.Key)
		case client.Disconnected:
			log.Print("the map may be out of date: ", event.Err)
		case client.Synced:
			fmt.Println(len(probes), "probes")
			return // stay in the loop to follow the changes
		}
	}
	// Output: 2 probes
}

func ExampleReason() {
	c, err := client.FromConfig("", "")
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	_, err = c.Probes.ListProbeResults(context.Background(), &musterv1.ListProbeResultsRequest{Pod: "db"})
	if errors.Is(err, client.ErrNodeUnreachable) {
		fmt.Println("the pod's node is not connected")
	}
	// Output: the pod's node is not connected
}
