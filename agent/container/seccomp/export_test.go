package seccomp

// Compile compiles a profile for any architecture.
var Compile = compile
