package spec

// AnnotationPauseUntil pauses a check until the given time, in RFC 3339 format. Probing continues, but the check sends no alerts
// and its uptime is not measured.
const AnnotationPauseUntil = "muster.dev/pause-until"

// AnnotationPauseReason is a text for people that says why a check is paused.
const AnnotationPauseReason = "muster.dev/pause-reason"

// AnnotationDisplayName is the name of a check on the page, such as "My Shop". It has at most MaxDisplayName bytes.
const AnnotationDisplayName = "muster.dev/display-name"

// MaxDisplayName limits a display name, in bytes. That is about one line of the page in any alphabet.
const MaxDisplayName = 200

// AnnotationAlert turns off the alerts about an object if its value is "false". Every kind may have it.
const AnnotationAlert = "muster.dev/alert"

// AnnotationCheck names a check in the namespace of a Service. The check's passing targets become the Service's endpoints.
const AnnotationCheck = "muster.dev/check"

// AnnotationResumed ends a maintenance of a Notice early. Its value is a time in RFC 3339 format. Each window of the notice's schedule that
// opened at or before that time counts as closed. Later windows open as usual.
const AnnotationResumed = "muster.dev/resumed-at"
