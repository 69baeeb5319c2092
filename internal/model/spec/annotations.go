package spec

// AnnotationPauseUntil pauses a check until the given time, in RFC 3339 format. Probing continues,
// but the check sends no alerts and its uptime is not measured.
const AnnotationPauseUntil = "muster.dev/pause-until"

// AnnotationPauseReason is a text for people that says why a check is paused.
const AnnotationPauseReason = "muster.dev/pause-reason"

// AnnotationAbsentUntil pauses the targets of a check that their source no longer lists, until the
// given time in RFC 3339 format.
// "muster discover" sets and removes it. "muster pause" and "muster resume" leave it unchanged.
const AnnotationAbsentUntil = "muster.dev/absent-until"

// AnnotationAbsentTargets limits AnnotationAbsentUntil to some targets. Its value has their URLs,
// separated by spaces.
const AnnotationAbsentTargets = "muster.dev/absent-targets"

// AnnotationDisplayName sets the name that muster's web page shows for a check, such as "My
// Shop". The value has at most MaxDisplayName bytes.
const AnnotationDisplayName = "muster.dev/display-name"

// MaxDisplayName limits the value of AnnotationDisplayName, in bytes. That is enough for about one
// line of the web page, in any alphabet.
const MaxDisplayName = 200

// AnnotationAlert turns off the alerts about an object if its value is "false". Every kind may have
// it.
const AnnotationAlert = "muster.dev/alert"

// AnnotationApplied marks an object that "muster apply" has written. Every kind may have it. Its
// value is JSON of at most 256 KiB, with the labels and the keys of the annotations that the
// manifest had. Only the command line reads it.
const AnnotationApplied = "muster.dev/applied"

// AnnotationSetByOperator is an annotation of an outpost. In it, muster's operator for Kubernetes
// remembers what it has set because the outpost's Node is cordoned.
const AnnotationSetByOperator = "muster.dev/set-by-operator"

// AnnotationFailoverSteps is an annotation of an outpost. In it, muster's operator for Kubernetes
// lists what it has done about the loss of the outpost's Node, with one step on each line. The
// alert NodeLost shows the steps.
const AnnotationFailoverSteps = "muster.dev/failover-steps"

// AnnotationCheck is an annotation of a Service. Its value is the name of a check in the same
// namespace. The targets (URLs) that pass this check become the Service's endpoints.
const AnnotationCheck = "muster.dev/check"

// AnnotationResumed is an annotation of a Notice, and ends the notice's maintenance early. Its
// value is a time in RFC 3339 format. Each maintenance window that began at or before that time is
// over. Later windows of the notice's schedule begin as usual.
const AnnotationResumed = "muster.dev/resumed-at"
