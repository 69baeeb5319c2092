//go:build supervisor_embedded

package embedded

import _ "embed"

// Binary is the executable built from cmd/muster-supervisor.
//
//go:embed supervisor
var Binary []byte
