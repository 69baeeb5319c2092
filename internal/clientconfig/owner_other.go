//go:build !unix

package clientconfig

func owns(string) bool { return true }
