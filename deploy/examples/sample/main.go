// Command sample is the program that muster's examples run. It does little, and can be made to
// fail.
//
//	sample web        serve /, /healthz and /ready on $POD_IP:$PORT. $DELAY, such as 80ms, delays the last two.
//	                  After a request for /fail, /healthz returns 500
//	sample chat       print the body of each request to $POD_IP:$PORT or 127.0.0.1:9099, in place of a chat service
//	sample echo       run a TCP echo server on $POD_IP:$PORT
//	sample worker     write a heartbeat to $HOME/heartbeat every second
//	sample check      exit 0 if the heartbeat is less than three seconds old, for use as an exec probe
//	sample counter    write a counter and the pod's epoch to stdout, and to $COUNTER_FILE if that is set
//	sample back       serve $GREETING on $POD_IP:$PORT to clients that send the token in $TOKEN_FILE
//	sample front      serve the response of the back end at $BACKEND (NAME:PORT) on $POD_IP:$PORT
//	sample frontend   serve one part of shop.yaml on $POD_IP:$PORT; the others are cart, catalogue and fake-redis
//	sample get URL    print the response body, and exit 1 unless the status is 2xx
//	sample env        print the environment
//	sample image      write the examples' image to stdout, for "muster image import -"; its only file is this program
//	sample registry   serve that image from a registry on loopback, and print the registry's URL
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "sample:", err)
		stop()
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	verb := ""
	if len(args) > 0 {
		verb = args[0]
	}
	switch verb {
	case "web":
		return web(ctx)
	case "chat":
		address := net.JoinHostPort(cmp.Or(os.Getenv("POD_IP"), "127.0.0.1"), cmp.Or(os.Getenv("PORT"), "9099"))
		return listen(ctx, address, http.HandlerFunc(printBody))
	case "echo":
		return echo(ctx)
	case "worker":
		return worker(ctx)
	case "check":
		return check()
	case "counter":
		return counter(ctx)
	case "back":
		return back(ctx)
	case "front":
		return front(ctx)
	case "frontend":
		return serveShop(ctx, frontendPage)
	case "cart":
		return serveShop(ctx, cartPage)
	case "catalogue":
		return serveShop(ctx, cataloguePage)
	case "fake-redis":
		return fakeRedis(ctx)
	case "env":
		fmt.Println(strings.Join(os.Environ(), "\n"))
		return nil
	case "image":
		return saveImage(os.Stdout)
	case "registry":
		return serveImage(ctx)
	case "get":
		if len(args) == 2 {
			return get(ctx, http.DefaultClient, args[1], os.Stdout)
		}
	}
	return errors.New("usage: sample web|chat|echo|worker|check|counter|back|front|frontend|cart|catalogue|fake-redis|env|image|registry|" +
		"get URL")
}

// address returns the listen address. It uses the pod's IP, so that two pods on a node can use the
// same port.
func address() string {
	port := cmp.Or(os.Getenv("PORT"), "8080")
	return net.JoinHostPort(os.Getenv("POD_IP"), port)
}

func web(ctx context.Context) error {
	var sick atomic.Bool
	delay, err := time.ParseDuration(cmp.Or(os.Getenv("DELAY"), "0s"))
	if err != nil {
		return fmt.Errorf("DELAY: %w", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "hello from %s on %s\n", os.Getenv("POD_NAME"), os.Getenv("NODE_NAME"))
	})
	mux.HandleFunc("/ready", func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(delay)
		fmt.Fprintln(w, "ready")
	})
	mux.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(delay)
		if sick.Load() {
			http.Error(w, "told to fail", http.StatusInternalServerError)
			return
		}
		fmt.Fprintln(w, "ok")
	})
	mux.HandleFunc("/fail", func(w http.ResponseWriter, _ *http.Request) {
		sick.Store(true)
		fmt.Fprintln(w, "/healthz fails from now on")
	})
	return listen(ctx, address(), mux)
}

func printBody(_ http.ResponseWriter, r *http.Request) {
	text, _ := io.ReadAll(io.LimitReader(r.Body, 1<<20)) // after an error, the beginning is enough
	fmt.Printf("chat: %s\n", text)
}

// listen serves HTTP until ctx is canceled.
func listen(ctx context.Context, address string, handler http.Handler) error {
	s := &http.Server{Addr: address, Handler: handler, ReadHeaderTimeout: 5 * time.Second}
	stopped := context.AfterFunc(ctx, func() { _ = s.Close() }) // the error is irrelevant, because the program is exiting
	defer stopped()
	fmt.Println("serving on", s.Addr)
	if err := s.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func echo(ctx context.Context) error {
	return serveTCP(ctx, func(c net.Conn) { _, _ = io.Copy(c, c) })
}

func serveTCP(ctx context.Context, handle func(net.Conn)) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", address())
	if err != nil {
		return err
	}
	stopped := context.AfterFunc(ctx, func() { _ = l.Close() }) // the error is irrelevant, because the program is exiting
	defer stopped()
	fmt.Println("listening on", l.Addr())
	for {
		c, err := l.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		go func() {
			defer c.Close()
			handle(c)
		}()
	}
}

func heartbeat() string { return filepath.Join(os.Getenv("HOME"), "heartbeat") }

// each calls f immediately and then every second until ctx is canceled.
func each(ctx context.Context, f func(n int) error) error {
	tick := time.Tick(time.Second)
	for n := 1; ; n++ {
		if err := f(n); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
		}
	}
}

func worker(ctx context.Context) error {
	return each(ctx, func(n int) error {
		fmt.Println("heartbeat", n)
		return os.WriteFile(heartbeat(), fmt.Appendln(nil, n), 0o644)
	})
}

func check() error {
	fi, err := os.Stat(heartbeat())
	if err != nil {
		return err
	}
	if old := time.Since(fi.ModTime()); old > 3*time.Second {
		return fmt.Errorf("the last heartbeat is %v old", old.Round(time.Millisecond))
	}
	return nil
}

func counter(ctx context.Context) error {
	out := os.Stdout
	if path := os.Getenv("COUNTER_FILE"); path != "" {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err != nil {
			return err
		}
		defer f.Close()
		out = f
	}
	return each(ctx, func(n int) error {
		_, err := fmt.Fprintf(out, "epoch %s count %d on %s\n", os.Getenv("MUSTER_EPOCH"), n, os.Getenv("NODE_NAME"))
		return err
	})
}

func get(ctx context.Context, client *http.Client, url string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(out, resp.Body); err != nil {
		return err
	}
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("%s answers %s", url, resp.Status)
	}
	return nil
}
