package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// dialService connects to the named port of a Service in $NAMESPACE. It uses an SRV lookup, which
// normally returns the Service's cluster IP and port. If the node does not support cluster IPs, the
// lookup returns the pods and their ports.
func dialService(ctx context.Context, service, port string) (net.Conn, error) {
	_, targets, err := resolver().LookupSRV(ctx, port, "tcp", service+"."+os.Getenv("NAMESPACE")+".svc.cluster.local.")
	if err != nil {
		return nil, err
	}
	dialer := net.Dialer{Resolver: resolver(), Timeout: time.Second}
	return dialer.DialContext(ctx, "tcp4", net.JoinHostPort(targets[0].Target, strconv.Itoa(int(targets[0].Port))))
}

var shopClient = &http.Client{Timeout: 3 * time.Second, Transport: &http.Transport{
	DisableKeepAlives: true,
	DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
		return dialService(ctx, strings.TrimSuffix(address, ":80"), "http")
	},
}}

// serveShop runs the HTTP server of one component of shop.yaml. The given function produces the
// response for "/". The readiness endpoint is "/ready".
func serveShop(ctx context.Context, page func(context.Context) (string, error)) error {
	mux := http.NewServeMux()
	mux.HandleFunc("/ready", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, r *http.Request) {
		text, err := page(r.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		fmt.Fprint(w, text)
	})
	return serve(ctx, mux)
}

func frontendPage(ctx context.Context) (string, error) {
	var page strings.Builder
	for _, url := range []string{"http://catalogue/", "http://cart/"} {
		if err := get(ctx, shopClient, url, &page); err != nil {
			return "", err
		}
	}
	return page.String(), nil
}

func cataloguePage(context.Context) (string, error) { return "for sale: socks, hats\n", nil }

// cartPage adds an item to the cart, which is a counter in redis.
func cartPage(ctx context.Context) (string, error) {
	c, err := dialService(ctx, "redis", "redis")
	if err != nil {
		return "", err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	fmt.Fprint(c, "INCR cart\r\n") // if the write fails, the read below fails too
	var items int
	_, err = fmt.Fscanf(c, ":%d\n", &items)
	return fmt.Sprintf("items in the cart: %d\n", items), err
}

// fakeRedis replaces redis-server, so that the shop example runs without pulling a Redis image. It
// supports only the command "INCR cart".
func fakeRedis(ctx context.Context) error {
	var items atomic.Int64
	return serveTCP(ctx, func(c net.Conn) {
		lines := bufio.NewScanner(c)
		for {
			if !lines.Scan() || lines.Text() != "INCR cart" {
				return
			}
			fmt.Fprintf(c, ":%d\r\n", items.Add(1))
		}
	})
}
