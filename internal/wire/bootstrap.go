//go:build goverter

package wire

// goverter loads this package without convert_gen.go, which normally declares these variables.
var (
	enc encoder
	dec decoder
)
