//go:build !supervisor_embedded

package embedded

// Binary and DNS are empty, because this build embeds no executables.
var Binary, DNS []byte
