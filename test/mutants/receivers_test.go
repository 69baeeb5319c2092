package mutants

var receiverMutants = []mutant{
	// A login page counts as an acceptance.
	{"receivers", "coordinator/alert/receiver/http.go", `MustCompile(r.successPattern)`, `MustCompile("")`},
	// A redirect drops the message.
	{"receivers", "coordinator/alert/receiver/http.go", `CheckRedirect: keepMethod`, `CheckRedirect: nil`},
	// A slow acceptance counts as a failure.
	{"receivers", "coordinator/alert/receiver/receiver.go", `Timeout = 30 * time.Second`, `Timeout = 20 * time.Second`},
	// An error quotes a token.
	{"receivers", "coordinator/alert/receiver/receiver.go", `r.withoutSecrets(failure.quote)`, `failure.quote`},
	// A target's text becomes a link.
	{"receivers", "coordinator/alert/receiver/text.go", `disarm(address, withoutMarkup(text))`, `withoutMarkup(text)`},
	// Many alerts of one kind push out the others.
	{"receivers", "coordinator/alert/receiver/text.go", `turns[kind]++`, `turns[kind] = 0`},
	// Alertmanager's clock is ignored.
	{"receivers", "coordinator/alert/receiver/alertmanager.go", `end.Add(skew)`, `end`},
	// A mail counts as delivered before the server's reply.
	{"receivers", "coordinator/alert/receiver/mail.go", `classify(content.Close(), true)`, `nil`},
	// The library decides whether a message was delivered.
	{"receivers", "coordinator/alert/receiver/delivery.go", "!d.accepted {\n\t\treturn d.explain(err)", "!d.accepted {\n\t\treturn err"},
	// Pushbullet gets no token.
	{"receivers", "coordinator/alert/receiver/delivery.go", `!d.setsClientOnce`, `true`},
	// Discord loses lines.
	{"receivers", "coordinator/alert/receiver/services.go", `c.SplitLines = false`, `c.SplitLines = true`},
	// Matrix gets a login after each failure.
	{"receivers", "coordinator/alert/receiver/matrix.go", `answer.status == http.StatusUnauthorized`, `answer.status != http.StatusOK`},
}
