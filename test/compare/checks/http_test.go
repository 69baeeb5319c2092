package checks

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/text/encoding/htmlindex"
)

// The assertions: none, or a pattern for a text that the server sends.
const plain, required, forbidden = "plain", "required", "forbidden"

var assertions = []string{plain, required, forbidden}

// site is an HTTP/1 server that writes its own bytes, so it can break the rules as real servers do.
type site struct {
	// The text of the page is the prologue, the padding and the word.
	prologue, word       string
	padding              int
	charset, contentType string
	encode               func(string) string
	// status is the first line. Each line of header ends with newline.
	status, newline string
	header          []string
	frame           framing
	// route can return another status and its headers for a request.
	route                 func(*http.Request) string
	tls, omitsCloseNotify bool
}

// framing sends a body. head returns the response's head with more lines.
type framing func(c net.Conn, head func(...string) string, body string)

type (
	trait     func(*site)
	dimension map[string]trait
)

func hash(name string) uint64 {
	sum := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint64(sum[:])
}

// addHTTPCases adds each trait alone, and pairs of traits. A pair's name decides whether it is
// used, so a new trait changes no other case.
func (w *world) addHTTPCases() {
	ofBody := []dimension{transports, framings, encodings, charsets, sizes}
	all := append(slices.Clone(ofBody), heads, redirects)
	for i, first := range all {
		used := assertions
		if i >= len(ofBody) {
			used = []string{required}
		}
		for name, t := range first {
			w.addSite(name, used, t)
		}
		for j := i + 1; j < len(all); j++ {
			oneIn := uint64(60)
			if i == 0 && j == 1 { // TLS changes how each framing ends
				oneIn = 1
			} else if j < len(ofBody) {
				oneIn = 10
			}
			w.addPairs(first, all[j], oneIn)
		}
	}
}

// addStreamCases adds bodies that never end.
func (w *world) addStreamCases() {
	ticks := func(c net.Conn) {
		for send(c, "1\r\n.\r\n") {
			time.Sleep(100 * time.Millisecond)
		}
	}
	w.addSite("stream-steady", assertions, framed(chunked, "{x}\r\n{body}\r\n", ticks))
	w.addSite("stream-of-events", assertions, framings["stalls-after-chunk"], func(s *site) { s.contentType = "text/event-stream" })
}

func (w *world) addPairs(first, second dimension, oneIn uint64) {
	for a := range first {
		for b := range second {
			if n := hash(a + "/" + b); n%oneIn == 0 {
				w.addSite(a+"/"+b, []string{assertions[n/oneIn%3]}, first[a], second[b])
			}
		}
	}
}

func (w *world) addSite(name string, assertions []string, traits ...trait) {
	s := newSite(traits...)
	url := w.startSite(s)
	for _, assertion := range assertions {
		c := w.addURL("http/"+name+"/"+assertion, url)
		c.assertBody(assertion, s.word)
		if strings.Contains(name, "international") { // conda-forge builds curl without libidn2
			c.client = nil
		}
	}
}

// addURL adds a case without assertions. curl prints the body, and then the status.
func (w *world) addURL(name, url string) *testCase {
	c := &testCase{
		name: name, target: url, check: object{"targets": []string{url}}, module: object{"prober": "http"},
		client: []string{"curl", "-sSLg", "--cacert", "root.crt", "--cookie", "", "-m", fmt.Sprint(timeoutSeconds), "-w", "%{http_code}", url},
	}
	c.accepts = has2xx
	w.cases = append(w.cases, c)
	return c
}

func has2xx(output string) bool { return output[len(output)-3] == '2' }

func (c *testCase) assertBody(assertion, word string) {
	switch assertion {
	case plain:
		return
	case required:
		set(c.check, "http.failIfBodyNotMatchesRegexp", []string{word})
		set(c.module, "http.fail_if_body_not_matches_regexp", []string{word})
	case forbidden:
		set(c.check, "http.failIfBodyMatchesRegexp", []string{word})
		set(c.module, "http.fail_if_body_matches_regexp", []string{word})
	}
	c.client = append(c.client, "--compressed")
	c.accepts = func(output string) bool {
		return has2xx(output) && strings.Contains(output, word) == (assertion == required)
	}
}

// set stores a value under a path with dots.
func set(o object, path string, value any) {
	key, rest, isNested := strings.Cut(path, ".")
	if !isNested {
		o[key] = value
		return
	}
	if o[key] == nil {
		o[key] = object{}
	}
	set(o[key].(object), rest, value)
}

func newSite(traits ...trait) *site {
	s := &site{
		word: "healthy", padding: 200, charset: "utf-8", contentType: "text/html", encode: strings.Clone,
		status: "HTTP/1.1 200 OK", newline: "\r\n", frame: withLength, route: func(*http.Request) string { return "" },
	}
	for _, t := range traits {
		t(s)
	}
	return s
}

func (w *world) startSite(s *site) (url string) {
	if !s.tls {
		return "http://" + host + ":" + w.serve(s.respond) + "/"
	}
	config := w.leaf.config()
	return "https://" + host + ":" + w.serve(func(c net.Conn) { s.respondOverTLS(c, config) }) + "/"
}

func (s *site) respondOverTLS(c net.Conn, config *tls.Config) {
	secure := tls.Server(c, config)
	s.respond(secure)
	if !s.omitsCloseNotify {
		_ = secure.CloseWrite()
	}
}

func (s *site) respond(c net.Conn) {
	request, err := http.ReadRequest(bufio.NewReader(c))
	if err != nil {
		return
	}
	if other := s.route(request); other != "" {
		send(c, "HTTP/1.1 "+strings.ReplaceAll(other, "\n", "\r\n")+"\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
		return
	}
	head := func(more ...string) string {
		return strings.Join(slices.Concat([]string{s.status, "Content-Type: " + s.contentType}, s.header, more, []string{"", ""}), s.newline)
	}
	text := s.prologue + strings.Repeat(".", s.padding) + s.word
	s.frame(c, head, s.encode(must(must(htmlindex.Get(s.charset)).NewEncoder().String(text))))
}

var transports = dimension{
	"tls":                      func(s *site) { s.tls = true },
	"tls-without-close-notify": func(s *site) { s.tls, s.omitsCloseNotify = true, true },
}

// Framing

const chunked = "Transfer-Encoding: chunked"

func withLength(c net.Conn, head func(...string) string, body string) {
	send(c, head(fmt.Sprint("Content-Length: ", len(body)))+body)
}

// framed fills a template for the header's lines and one for the body, and then calls the
// functions. {n} and {x} are the body's length in decimal and hexadecimal.
func framed(header, template string, then ...func(net.Conn)) trait {
	return func(s *site) {
		s.frame = func(c net.Conn, head func(...string) string, body string) {
			n := len(body)
			fill := strings.NewReplacer("{n}", fmt.Sprint(n), "{x}", fmt.Sprintf("%x", n), "{body}", body, "{half}", body[:n/2]).Replace
			send(c, head(strings.Split(fill(header), "\n")...)+fill(template))
			for _, f := range then {
				f(c)
			}
		}
	}
}

// inPieces sends a body as about 100 chunks.
func inPieces(pause time.Duration) trait {
	return func(s *site) {
		s.frame = func(c net.Conn, head func(...string) string, body string) {
			send(c, head(chunked))
			for piece := range slices.Chunk([]byte(body), 1+len(body)/100) {
				time.Sleep(pause)
				fmt.Fprintf(c, "%X\r\n%s\r\n", len(piece), piece)
			}
			send(c, "0\r\n\r\n")
		}
	}
}

// stayOpen outlasts the client. If a TLS server closes as soon as blackbox_exporter 0.29.1 gives
// up, the exporter sometimes sees a complete body.
func stayOpen(c net.Conn) {
	awaitClose(c)
	time.Sleep(time.Second)
}

func reset(c net.Conn) {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	_ = c.(*net.TCPConn).SetLinger(0)
	c.Close()
}

const oneChunk = "{x}\r\n{body}\r\n0\r\n\r\n"

var framings = dimension{
	"length":                framed("Content-Length: {n}", "{body}"),
	"length-left-open":      framed("Content-Length: {n}", "{body}", stayOpen),
	"length-twice":          framed("Content-Length: {n}\nContent-Length: {n}", "{body}"),
	"length-padded":         framed("content-length:   000{n}  ", "{body}"),
	"length-then-newline":   framed("Content-Length: {n}", "{body}\r\n"),
	"length-not-a-number":   framed("Content-Length: unknown", "{body}"),
	"until-close":           framed("Connection: close", "{body}"),
	"chunked":               framed(chunked, oneChunk),
	"chunked-left-open":     framed(chunked, oneChunk, stayOpen),
	"chunked-capitals":      framed("Transfer-Encoding: Chunked", oneChunk),
	"chunked-extension":     framed(chunked, "{x};part=1\r\n{body}\r\n0\r\n\r\n"),
	"chunked-padded":        framed(chunked, "000{x}  \r\n{body}\r\n0\r\n\r\n"),
	"chunked-trailer":       framed(chunked, "{x}\r\n{body}\r\n0\r\nServer-Timing: db;dur=5\r\n\r\n"),
	"chunked-with-length":   framed(chunked+"\nContent-Length: {n}", oneChunk),
	"chunked-small":         inPieces(0),
	"chunked-slow":          inPieces(2 * time.Millisecond),
	"chunked-only-declared": framed(chunked, "<p>{body}"),
	"odd-length-list":       framed("Content-Length: {n}, {n}", "{body}"),
	"odd-chunked-twice":     framed(chunked+"\n"+chunked, oneChunk),
	"odd-transfer-identity": framed("Transfer-Encoding: identity", "{body}"),
	"odd-chunks-with-lf":    framed(chunked, "{x}\n{body}\n0\n\n"),
	"odd-long-trailer":      framed(chunked, "{x}\r\n{body}\r\n0\r\n"+strings.Repeat("X-Trace: step\r\n", 400)+"\r\n"),
	"cut-before-body":       framed("Content-Length: {n}", ""),
	"cut-in-body":           framed("Content-Length: {n}", "{half}"),
	"cut-after-text":        framed("Content-Length: 1{n}", "{body}"),
	"cut-in-chunk":          framed(chunked, "{x}\r\n{half}"),
	"cut-before-last-chunk": framed(chunked, "{x}\r\n{body}\r\n"),
	"odd-no-last-newline":   framed(chunked, "{x}\r\n{body}\r\n0\r\n"),
	"cut-by-reset":          framed("Connection: close", "{half}", reset),
	"stalls-before-body":    framed("Content-Length: {n}", "", stayOpen),
	"stalls-in-body":        framed("Content-Length: {n}", "{half}", stayOpen),
	"stalls-after-chunk":    framed(chunked, "{x}\r\n{body}\r\n", stayOpen),
	"stream-idle":           framed("Connection: close", "{body}", stayOpen),
}

// Encodings

func encoded(name string, steps ...func(string) string) trait {
	return func(s *site) {
		for value := range strings.SplitSeq(name, "\n") {
			s.header = append(s.header, "Content-Encoding: "+value)
		}
		s.encode = func(body string) string {
			for _, step := range steps {
				body = step(body)
			}
			return body
		}
	}
}

type compressor interface {
	io.WriteCloser
	Reset(io.Writer)
}

func compressWith(c compressor) func(string) string {
	var mu sync.Mutex
	return func(text string) string {
		mu.Lock()
		defer mu.Unlock()
		var out bytes.Buffer
		c.Reset(&out)
		send(c, text)
		c.Close()
		return out.String()
	}
}

var (
	toGzip    = compressWith(gzip.NewWriter(nil))
	toZlib    = compressWith(zlib.NewWriter(nil))
	toDeflate = compressWith(must(flate.NewWriter(nil, flate.DefaultCompression)))
	toZstd    = compressWith(must(zstd.NewWriter(nil)))
)

var encodings = dimension{
	"gzip":                 encoded("gzip", toGzip),
	"gzip-capitals":        encoded("GZIP", toGzip),
	"gzip-old-name":        encoded("x-gzip", toGzip),
	"gzip-twice":           encoded("gzip, gzip", toGzip, toGzip),
	"gzip-in-two-headers":  encoded("deflate\ngzip", toZlib, toGzip),
	"gzip-after-identity":  encoded("identity, gzip", toGzip),
	"gzip-two-members":     encoded("gzip", func(b string) string { return toGzip(b[:len(b)/2]) + toGzip(b[len(b)/2:]) }),
	"gzip-then-newline":    encoded("gzip", toGzip, func(b string) string { return b + "\n" }),
	"deflate":              encoded("deflate", toZlib),
	"deflate-raw":          encoded("deflate", toDeflate),
	"zstd":                 encoded("zstd", toZstd),
	"identity":             encoded("identity"),
	"encoding-empty":       encoded(""),
	"encoding-none":        encoded("none"),
	"odd-encoding-utf8":    encoded("UTF-8"),
	"encoding-unknown":     encoded("compress", toDeflate),
	"broken-gzip-is-text":  encoded("gzip"),
	"broken-gzip-half":     encoded("gzip", toGzip, func(b string) string { return b[:len(b)/2] }),
	"broken-gzip-checksum": encoded("gzip", toGzip, func(b string) string { return b[:len(b)-8] + "12345678" }),
}

// Charsets and sizes

func written(word, charset, contentType, prologue string) trait {
	return func(s *site) { s.word, s.charset, s.contentType, s.prologue = word, charset, contentType, prologue }
}

var charsets = dimension{
	"utf8":                   written("café", "utf-8", "text/html; charset=UTF-8", ""),
	"utf8-undeclared":        written("café", "utf-8", "text/html", ""),
	"utf8-bom-beats-header":  written("café", "utf-8", "text/html; charset=iso-8859-1", "\ufeff"),
	"utf8-header-beats-meta": written("café", "utf-8", "text/html; charset=utf-8", `<meta charset="koi8-r">`),
	"utf8-meta-in-json":      written("café", "utf-8", "application/json", `"<meta charset=koi8-r>`),
	"utf8-meta-in-comment":   written("café", "utf-8", "text/html", `<!-- <meta charset="koi8-r"> -->`),
	"utf8-meta-says-utf16":   written("café", "utf-8", "text/html", `<meta charset="utf-16">`),
	"utf8-xml-says-utf16":    written("café", "utf-8", "text/xml", `<?xml version="1.0" encoding="utf-16"?>`),
	"utf8-named-utf8mb4":     written("café", "utf-8", "text/html; charset=utf8mb4", ""),
	"utf8-named-latin1":      written("café", "utf-8", "text/plain; charset=ISO-8859-1", ""),
	"ascii-named-binary":     written("healthy", "utf-8", "text/plain; charset=binary", ""),
	"ascii-named-2022-kr":    written("healthy", "utf-8", "text/plain; charset=iso-2022-kr", ""),
	"ascii-among-latin1":     written("healthy", "latin1", "text/plain", "Grüße"),
	"charset-latin1":         written("café", "latin1", "text/html; charset=ISO-8859-1", ""),
	"charset-quoted":         written("Ошибка", "windows-1251", `text/plain;Charset="Windows-1251"`, ""),
	"charset-sloppy-header":  written("Ошибка", "koi8-r", "text/html;; charset=koi8-r; x", ""),
	"charset-shift-jis":      written("正常", "shift_jis", "text/html; charset=Shift_JIS", ""),
	"charset-2022-jp":        written("正常", "iso-2022-jp", "text/html; charset=iso-2022-jp", ""),
	"charset-meta":           written("正常", "gbk", "text/html", `<meta charset=gb2312>`),
	"charset-http-equiv":     written("Błąd", "latin2", "text/html", `<META HTTP-EQUIV="Content-Type" CONTENT="text/html; charset=latin2">`),
	"charset-xml":            written("Ошибка", "koi8-r", "application/rss+xml", `<?xml version='1.0' encoding='KOI8-R'?>`),
	"charset-utf16-bom":      written("healthy", "utf-16le", "text/plain", "\ufeff"),
	"charset-utf16be":        written("healthy", "utf-16be", "application/json; charset=utf-16be", ""),
	"latin1-undeclared":      written("café", "latin1", "text/html", ""),
}

func sized(bytes int) trait { return func(s *site) { s.padding = bytes - len("healthy") } }

var sizes = dimension{
	"size-4KiB": sized(4<<10 + 3), "size-32KiB": sized(32 << 10), "size-300kB": sized(300_000),
	"size-1MiB": sized(1 << 20), "size-1300kB": sized(1_300_000),
}

// Status lines and headers

func status(line string) trait { return func(s *site) { s.status = line } }

func header(lines ...string) trait { return func(s *site) { s.header = append(s.header, lines...) } }

var heads = dimension{
	"status-no-reason":       status("HTTP/1.1 200"),
	"status-latin1-reason":   status("HTTP/1.1 200 Tr\xe8s bien"),
	"odd-status-two-spaces":  status("HTTP/1.1  200  OK"),
	"status-http-1.0":        status("HTTP/1.0 200 OK"),
	"status-299":             status("HTTP/1.1 299 Fine"),
	"status-503":             status("HTTP/1.1 503 OK"),
	"status-999":             status("HTTP/1.1 999 Denied"),
	"status-after-100":       status("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK"),
	"status-after-hints":     status(strings.Repeat("HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n", 8) + "HTTP/1.1 200 OK"),
	"status-not-http":        status("SSH-2.0-OpenSSH_9.2"),
	"header-lf":              func(s *site) { s.newline = "\n" },
	"header-folded":          header("X-Policy: a;", "\tb"),
	"header-empty":           header("X-Empty:"),
	"header-latin1":          header("X-City: K\xf6ln"),
	"header-space-in-name":   header("X Powered By : elves"),
	"header-location-in-200": header("Location: /elsewhere"),
	"header-offers-upgrade":  header("Upgrade: h2,h2c", "Connection: Upgrade"),
	"header-500-lines":       header(slices.Repeat([]string{"X-Tag: a"}, 500)...),
	"header-30kB":            header("Content-Security-Policy: " + strings.Repeat("a", 30_000)),
	"header-90kB":            header(slices.Repeat([]string{"X-Debug: " + strings.Repeat("a", 9000)}, 10)...),
	"odd-line-without-colon": header("no-cache"),
	"odd-control-in-cookie":  header("Set-Cookie: c=ab\x01cd"),
	"odd-delete-in-value":    header("X-Id: a\x7fb"),
	"odd-brackets-in-name":   header("X-Cache[0]: hit"),
	"odd-umlaut-in-name":     header("X-Größe: 1"),
	"odd-empty-name":         header(": value"),
	"odd-declared-trailer":   header("Trailer: Content-Length"),
	"odd-status-with-tab":    status("HTTP/1.1 200\tOK"),
	"odd-status-substatus":   status("HTTP/1.1 200.0 OK"),
}

// Redirects and cookies

// moved responds to the path / with a status and headers. The next request must satisfy a
// condition.
func moved(response string, accepts func(*http.Request) bool) trait {
	return func(s *site) {
		s.route = func(r *http.Request) string {
			if r.RequestURI == "/" {
				_, port, _ := net.SplitHostPort(r.Host)
				return strings.ReplaceAll(response, "{port}", port)
			}
			if !accepts(r) {
				return "400 Unexpected"
			}
			return ""
		}
	}
}

// location redirects a client, whose next URI must match a pattern.
func location(to, pattern string) trait {
	want := regexp.MustCompile("(?i)^" + pattern + "$")
	return moved("302 Found\nLocation: "+to, func(r *http.Request) bool { return want.MatchString(r.RequestURI) })
}

func redirectWith(code string) trait {
	return moved(code+" Moved\nLocation: /next", func(*http.Request) bool { return true })
}

func cookie(value, to, want string) trait {
	return moved("302 Found\nLocation: "+to+"\nSet-Cookie: "+value, func(r *http.Request) bool { return r.Header.Get("Cookie") == want })
}

func hops(n int) trait {
	return func(s *site) {
		s.route = func(r *http.Request) string {
			if len(r.RequestURI) > n {
				return ""
			}
			return "302 Found\nLocation: " + r.RequestURI + "x"
		}
	}
}

const sibling = "//login.example.test:{port}/next"

var redirects = dimension{
	"redirect-300":           redirectWith("300"),
	"redirect-301":           redirectWith("301"),
	"redirect-303":           redirectWith("303"),
	"redirect-307":           redirectWith("307"),
	"redirect-308":           redirectWith("308"),
	"redirect-9-times":       hops(9),
	"redirect-15-times":      hops(15),
	"redirect-loop":          location("/", ""),
	"redirect-empty":         location("", ""),
	"redirect-dots":          location("../a/./../next", "/next"),
	"redirect-query":         location("?a=b+c%26", `/\?a=b\+c%26`),
	"redirect-fragment":      location("/next#top", "/next"),
	"redirect-escaped-slash": location("/a%2Fb", "/a%2Fb"),
	"redirect-space":         location("/a b", "/a%20b"),
	"redirect-utf8":          location("/café", "/caf%C3%A9"),
	"redirect-latin1":        location("/caf\xe9", "/caf%E9"),
	"redirect-session":       location("/a;jsessionid=1", "/a;jsessionid=1"),
	"redirect-long":          location("/?s="+strings.Repeat("a", 7000), `/\?s=a+`),
	"redirect-twice-named":   location("/next\nLocation: /next", "/next"),
	"redirect-other-host":    location(sibling, "/next"),
	"redirect-capitals":      location("//WWW.Example.Test:{port}/next", "/next"),
	"redirect-final-dot":     location("//www.example.test.:{port}/next", "/next"),
	"redirect-underscore":    location("//my_app.example.test:{port}/next", "/next"),
	"redirect-hyphens":       location("//r3---edge-.example.test:{port}/next", "/next"),
	"redirect-international": location("//müller.example.test:{port}/next", "/next"),
	"redirect-ipv6":          location("//["+live6+"]:{port}/next", "/next"),
	"redirect-dead-host":     location("//"+closed4+"/", ""),
	"redirect-app-scheme":    location("myapp://start", ""),
	"redirect-password": moved("302 Found\nLocation: //guest:guest@www.example.test:{port}/next",
		func(r *http.Request) bool { return r.Header.Get("Authorization") != "" }),
	"odd-location-percent":      location("/100%", "/100%(25)?"),
	"odd-location-fragment":     location("/next#100%", "/next"),
	"odd-location-query-space":  location("/?q=a b", `/\?q=a(%20|\+)b`),
	"odd-location-query-utf8":   location("/?q=é", `/\?q=%C3%A9`),
	"odd-location-half-escaped": location("/a%2Fb c", "/a%2Fb%20c"),
	"cookie":                    cookie("s=1; HttpOnly; SameSite=Lax", "/next", "s=1"),
	"cookie-quoted":             cookie(`s="1"`, "/next", `s="1"`),
	"cookie-empty":              cookie("s=", "/next", "s="),
	"cookie-replaced":           cookie("s=1\nSet-Cookie: s=2", "/next", "s=2"),
	"cookie-expired":            cookie("s=1; Expires=Thu, 01-Jan-1970 00:00:01 GMT", "/next", ""),
	"cookie-other-path":         cookie("s=1; Path=/admin", "/next", ""),
	"cookie-of-host":            cookie("s=1", sibling, ""),
	"cookie-of-domain":          cookie("s=1; Domain=.example.test", sibling, "s=1"),
	"odd-cookie-json":           cookie(`s={"a":1}`, "/next", `s={"a":1}`),
	"odd-cookie-comma":          cookie("s=a,b c", "/next", "s=a,b c"),
	"odd-cookie-utf8":           cookie("s=Köln", "/next", "s=Köln"),
	"odd-cookie-brackets":       cookie("s[id]=1", "/next", "s[id]=1"),
}

// HTTP/2

// serveHTTPS starts a server of net/http with HTTP/1.1 and HTTP/2.
func (w *world) serveHTTPS(handler http.HandlerFunc) (url string) {
	port := w.listen(func(l net.Listener) error {
		server := &http.Server{Handler: handler, TLSConfig: w.leaf.config(), ErrorLog: log.New(io.Discard, "", 0)}
		return server.ServeTLS(l, "", "")
	})
	return "https://" + host + ":" + port
}

func (w *world) addHTTP2Cases() {
	url := w.serveHTTPS(respondOverHTTP2)
	for name := range strings.FieldsSeq("ok gzip hints trailer redirect status-503 size-300kB header-30kB cut-by-reset cut-after-text") {
		for _, assertion := range assertions {
			c := w.addURL("http2/"+name+"/"+assertion, url+"/"+name)
			c.assertBody(assertion, "healthy")
			set(c.check, "http.version", "2")
		}
	}
}

func respondOverHTTP2(out http.ResponseWriter, r *http.Request) {
	var body string
	switch r.URL.Path {
	case "/gzip":
		out.Header().Set("Content-Encoding", "gzip")
		body = toGzip(strings.Repeat("healthy", 50))
	case "/hints":
		out.WriteHeader(http.StatusEarlyHints)
	case "/trailer":
		out.Header().Set(http.TrailerPrefix+"Server-Timing", "db")
	case "/redirect":
		http.Redirect(out, r, "/ok", http.StatusFound)
	case "/status-503":
		out.WriteHeader(http.StatusServiceUnavailable)
	case "/size-300kB":
		send(out, strings.Repeat(".", 300_000))
	case "/header-30kB":
		out.Header().Set("X-Debug", strings.Repeat("a", 30_000))
	case "/cut-by-reset":
		send(out, "healthy")
		out.(http.Flusher).Flush()
		panic(http.ErrAbortHandler)
	case "/cut-after-text":
		out.Header().Set("Content-Length", "1000")
	}
	send(out, cmp.Or(body, "healthy"))
}
