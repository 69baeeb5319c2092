// Package crosscheck has tests that compare agent/container/cgroup with the library
// containerd/cgroups. It is a separate module, so that muster does not depend on that library.
package crosscheck
