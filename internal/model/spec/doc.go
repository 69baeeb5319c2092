// Package spec defines muster's data model as plain Go values: the objects that users create (Pod,
// Deployment, Service), their observed state (PodStatus, NodeInfo) and the coordinator's records
// (Binding, NodeLease).
//
// The Default functions fill in unset fields. The Validate functions then return a FieldError for
// each problem, with Kubernetes' field paths and wording. For pods, see pod.go, default.go and
// validate.go. Most other topics have one file, such as service.go.
//
// The module test/oracle tests the defaults and the validation against Kubernetes' own code. It
// generates pods, and compares the field paths and kinds of the errors, but not their wording.
// Hand-written test tables are not enough, because they repeat our own assumptions.
// The comparison found five bugs that the tables had missed. test/oracle is a separate module,
// because k8s.io/kubernetes needs replace directives. In the main module, these directives would
// break "go install".
//
// The package does no I/O, so every package may use it. Checks and notices are in package check.
// Package manifest converts the values to and from Kubernetes YAML, and package wire to and from
// protobuf. Run "make gen" after changing a struct.
//
// A value is immutable once it has been passed to another package. Call Clone before modifying it.
package spec
