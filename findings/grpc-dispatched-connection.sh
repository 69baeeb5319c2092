#!/bin/sh
# grpc-go v1.85.1: the server clears the deadline of a connection that it has handed off.
#
# With credentials.ErrConnDispatched, ServerHandshake can pass a connection to another server on the same port. The documentation
# says that gRPC leaves such a connection open. However, the server still clears its deadline after ServerHandshake returns, so a read
# by the new owner can block forever. As a workaround, use a timer that closes the connection.
#
# Here the new owner sets a deadline of 0.3 s, and the client disconnects after 2 s. Output seen:
#   grpc 1.85.1: read ended after 2.0s: EOF
#
# On loopback. Exit status 1: the behaviour has changed.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >go.mod <<'END'
module finding

go 1.26

require google.golang.org/grpc v1.85.1
END
cat >main.go <<'END'
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

type takeOver struct {
	credentials.TransportCredentials
	taken chan net.Conn
}

func (t takeOver) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c.SetDeadline(time.Now().Add(300 * time.Millisecond))
	t.taken <- c
	return nil, nil, credentials.ErrConnDispatched
}

func main() {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	t := takeOver{insecure.NewCredentials(), make(chan net.Conn, 1)}
	go grpc.NewServer(grpc.Creds(t)).Serve(l)
	client, err := (&net.Dialer{}).DialContext(context.Background(), "tcp", l.Addr().String())
	if err != nil {
		panic(err)
	}
	conn := <-t.taken
	time.AfterFunc(2*time.Second, func() { client.Close() })
	start := time.Now()
	_, err = conn.Read(make([]byte, 1))
	fmt.Printf("grpc %s: read ended after %.1fs: %v\n", grpc.Version, time.Since(start).Seconds(), err)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		fmt.Println("the deadline holds: this has changed")
		os.Exit(1)
	}
}
END
GOFLAGS=-mod=mod go run .
