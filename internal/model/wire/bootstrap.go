//go:build goverter

package wire

// These variables are normally declared in convert_gen.go. The declarations here let the package
// compile while goverter generates that file.
var (
	enc encoder
	dec decoder
)
