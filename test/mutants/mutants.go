// Package mutants checks that the tests can fail. "make soak SUITE=mutants" injects one fault at a
// time with go test -overlay, and expects the tests of the affected package to fail. Each list of
// faults has a file of its own.
//
// The package also checks that every rule in docs/reference/probes.md is cited by a test.
package mutants
