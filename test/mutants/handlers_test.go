package mutants

var handlerMutants = []mutant{
	// A redirect from https:// to http:// on the same host and port gets the check's secret
	// headers, in clear text.
	{"handlers", "agent/checks/handler/http_redirect.go", `isSameOrigin(to, origin)`,
		`(to.Port == origin.Port && to.Host == origin.Host)`},
	// The chain cache's key has only the leaf, so a server that stops sending its intermediate
	// certificate passes for up to an hour.
	{"handlers", "agent/checks/handler/tls.go", `sum.Write(c.Raw)`, `sum.Write(c.Raw); break`},
	// The proxy's response to CONNECT has no size limit, so an endless header fills the agent's
	// memory until the timeout.
	{"handlers", "agent/checks/handler/http_proxy.go", `io.LimitReader(c, maxHeader)`, `c`},
	// A failed write in a TCP dialogue is ignored, so a target that resets the connection before
	// the last send passes.
	{"handlers", "agent/checks/handler/tcp.go", `return d.explain("send", err)`, `return nil`},
	// A truncated DNS response is judged, although it lacks records.
	{"handlers", "agent/checks/handler/dns_exchange.go", `if isPartial && x.overUDP {`, `if isPartial && false {`},
}
