//go:build supervisor_embedded

package embedded

import _ "embed"

// Binary is the executable built from cmd/muster-supervisor.
//
//go:embed supervisor
var Binary []byte

// DNS is the executable built from cmd/muster-dns.
//
//go:embed dns
var DNS []byte
