//go:build goverter

package spec

// goverter loads this package without clone_gen.go, which normally declares this variable.
var copier deepCopier
