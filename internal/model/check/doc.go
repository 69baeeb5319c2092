// Package check defines checks and notices as plain Go values: what users create (Check, Notice),
// what nodes report (Attempt, Vote), and what the coordinator stores (TargetRecord). It also has
// their defaults and their validation.
//
// Like package spec, it does no I/O. A value is immutable once it has been passed to another
// package.
package check
