//go:build !supervisor_embedded

package embedded

// Binary is empty, because this build does not embed the supervisor.
var Binary []byte
