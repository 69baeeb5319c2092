// Package mutants contains mutation tests for the probe rules and the coordinator's fencing logic. "make mutants" injects one
// fault at a time with go test -overlay, and expects the affected package's tests to fail. The faults are listed in list_test.go.
//
// The package also checks that every rule in docs/probes.md is cited by a test.
package mutants
