// Reporter runs in the containers of test/compare. It prints what a process can see and do, as
// lines of the form "key: value".
//
// Its arguments are steps, which it runs in order:
//
//	view        report the process, its files and its rights (view.go)
//	as=NAME     write the rest of the output to the report NAME. Exit with 0 at once if that report exists.
//	await=NAME  wait for the report NAME, and print it
//	mark=NAME   create the empty report NAME
//	read=PATH   print a file
//	ids         print the effective user and capabilities
//	serve       answer HTTP and gRPC on port 8080, and HTTPS on port 8443. The first request becomes the report "request".
//	trap        wait for a signal and print it. The report "armed" exists as soon as the handler is installed.
//	ignore      ignore SIGTERM
//	grow        use 256 MiB of memory
//	sleep       wait for ever
//	exit=CODE   exit
//
// Probes and hooks have no log. So they write a report to /dev/shm, and the container's command
// prints it.
package main

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const reports = "/dev/shm/"

// out receives the lines of say.
var out io.Writer = os.Stdout

func say(key string, value any) { fmt.Fprintf(out, "%s: %v\n", key, value) }

func main() {
	for _, step := range os.Args[1:] {
		switch verb, arg, _ := strings.Cut(step, "="); verb {
		case "view":
			view()
		case "as":
			if exists(reports + arg) {
				return
			}
			report := &bytes.Buffer{}
			out = report
			defer func() { publish(arg, report.String()) }()
		case "await":
			for {
				if exists(reports + arg) {
					break
				}
				time.Sleep(50 * time.Millisecond)
			}
			fmt.Fprintf(out, "[%s]\n%s[]\n", arg, read(reports+arg))
		case "mark":
			publish(arg, "")
		case "read":
			say("content "+arg, strings.Join(strings.Fields(read(arg)), " "))
		case "ids":
			say("effective user", os.Geteuid())
			say("effective capabilities", fields("/proc/self/status", ":")["CapEff"])
		case "serve":
			serve()
		case "trap":
			signals := make(chan os.Signal, 1)
			signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1)
			publish("armed", "")
			say("signal", <-signals)
		case "ignore":
			signal.Ignore(syscall.SIGTERM)
		case "grow":
			say("grown", len(bytes.Repeat([]byte{1}, 256<<20)))
		case "sleep":
			time.Sleep(24 * time.Hour)
		case "exit":
			code, err := strconv.Atoi(arg)
			check(err)
			os.Exit(code)
		default:
			check(fmt.Errorf("unknown step %q", step))
		}
	}
}

func check(err error) {
	if err != nil {
		say("error", err)
		os.Exit(99)
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// read returns the content of a file, or "" if the file can't be read.
func read(path string) string {
	content, _ := os.ReadFile(path)
	return string(content)
}

// publish creates a report atomically.
func publish(name, content string) {
	check(os.WriteFile(reports+name+".new", []byte(content), 0o644))
	check(os.Rename(reports+name+".new", reports+name))
}

func serve() {
	var first sync.Once
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		first.Do(func() {
			var report strings.Builder
			fmt.Fprintf(&report, "request: %s %s %s\n", r.Method, r.RequestURI, r.Proto)
			fmt.Fprintf(&report, "host: %s\ntls: %v\nbody: %q\n", r.Host, r.TLS != nil, body)
			r.Header.Del("Grpc-Timeout") // differs in each request
			for name, values := range r.Header {
				fmt.Fprintf(&report, "header %s: %s\n", name, strings.Join(values, " | "))
			}
			publish("request", report.String())
		})
		if r.Header.Get("Content-Type") == "application/grpc" {
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
			_, _ = w.Write([]byte{0, 0, 0, 0, 2, 8, 1}) // a HealthCheckResponse with the status SERVING
		}
	})
	for _, port := range []string{":8443", ":8080"} {
		listener, err := net.Listen("tcp", port)
		check(err)
		server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: handler, Protocols: &http.Protocols{}}}
		server.Config.Protocols.SetHTTP1(true)
		if port == ":8443" {
			server.StartTLS()
			continue
		}
		server.Config.Protocols.SetUnencryptedHTTP2(true)
		server.Start()
	}
}
