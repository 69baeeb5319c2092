package check

import "regexp"

// CredentialName matches the names of the headers and parameters that usually have a credential,
// such as Authorization and X-Api-Key.
var CredentialName = regexp.MustCompile(`(?i:auth|bearer|cookie|credential|csrf|hmac|jwt|key|pass|password|psk|pwd|secret|session|` +
	`signature|token|xsrf|-(access-code|otp|sid|sig)\b)`)
