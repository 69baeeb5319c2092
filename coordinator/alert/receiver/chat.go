package receiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/nicholas-fedor/shoutrrr/pkg/format"
)

var schemeName = regexp.MustCompile(`^[a-z]*`)

// parseChats parses a URL of --notify. It returns one receiver for each destination in the URL, as
// a copy of the parameter template.
func parseChats(template Receiver, text string) (all []*Receiver, _ error) {
	scheme := schemeName.FindString(strings.ToLower(text))
	service, known := services[scheme]
	switch {
	case slices.Contains(incidentServices, scheme):
		return nil, fmt.Errorf("--notify: %s would never close its incidents: use it through Alertmanager, "+
			"for example --alertmanager http://alertmanager.example.test:9093", scheme)
	case strings.HasPrefix(scheme, "http"):
		return nil, errors.New("--notify: name the service, for example ntfy://ntfy.sh/TOPIC, " +
			"or generic+https://example.test/hook for plain text. Use --webhook for JSON")
	case !known:
		return nil, fmt.Errorf("--notify: unknown service: write for example ntfy://ntfy.sh/TOPIC. The services are %s",
			strings.Join(slices.Sorted(maps.Keys(services)), ", "))
	}
	invalid := func(problem string) error {
		return fmt.Errorf("--notify: the URL %s: write for example %s://%s", problem, scheme, service.example)
	}
	address, err := url.Parse(text)
	if err != nil {
		return nil, invalid("has a wrong port, or a character that needs percent-encoding")
	}
	// The library shoutrrr checks many parts of a URL only when it sends. So do a dry run, and
	// accept the URL if the run gets as far as the network. The library's error is not shown to the
	// user, because it may quote secrets.
	trial := newTrial(service, *address)
	server := parseHTTP(trial.server)
	destinations := *trial.destinationList()
	unnamed := slices.Contains(destinations, "") && !service.allowsEmptyDestination
	switch {
	case errors.Is(trial.err, format.ErrInvalidConfigKey):
		return nil, invalid("has an unknown parameter")
	case server == nil && trial.server != "":
		return nil, invalid("has a wrong host or port")
	case server == nil || unnamed:
		return nil, invalid("lacks a part, or has a wrong value")
	}
	if len(destinations) == 0 {
		destinations = []string{""}
	}
	distinct := slices.Compact(slices.Sorted(slices.Values(destinations)))
	for _, to := range distinct {
		// The library finds an empty destination at each spare slash, as in "/#channel".
		if to == "" && len(distinct) > 1 {
			continue
		}
		r := template
		if len(destinations) > 1 {
			r.ID = ShortHash(text + "\n" + to)
		}
		r.url = address
		r.Service = scheme
		r.Destination = strings.TrimPrefix(to+" at "+server.Host, " at ")
		r.Address = service.addressOf(address, to)
		r.Collects = true
		r.dialMail = new(net.Dialer).DialContext
		r.MaxBatch = math.MaxInt32
		session := new(matrixSession)
		r.send = func(ctx context.Context, m Message) error {
			d := newDelivery(service, *address, compose(m, cmp.Or(service.textLimit, maxText), service.style), session)
			d.to = to
			d.dial = r.dialMail
			return d.send(ctx)
		}
		all = append(all, &r)
	}
	return all, nil
}

// neutralParameter matches the parameters of a URL that have credentials, or only change how a
// message looks.
var neutralParameter = regexp.MustCompile(`(?i)token|key|secret|pass|auth|title|priority|icon|tags|color`)

// addressOf returns Receiver.Address. The parameter to is one of the URL's destinations, or "".
func (s service) addressOf(u *url.URL, to string) string {
	parts := []string{u.Scheme, u.Host, strings.Trim(u.Path, "/"), to}
	if s.credentialsSelectChat != nil && s.credentialsSelectChat(u) {
		parts = append(parts, u.User.String())
	}
	if to == "" {
		query := u.Query()
		maps.DeleteFunc(query, func(name string, _ []string) bool { return neutralParameter.MatchString(name) })
		parts = append(parts, query.Encode())
	}
	return ShortHash(strings.Join(parts, "\n"))
}
