//go:build goverter

package spec

// This variable is normally declared in clone_gen.go. The declaration here lets the package compile
// while goverter generates that file.
var copier deepCopier
