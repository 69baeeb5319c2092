package alert

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/nicholas-fedor/shoutrrr"
	"github.com/nicholas-fedor/shoutrrr/pkg/router"
)

const (
	// chatCollect is how long changes are collected into one message.
	chatCollect = 10 * time.Second
	// maxChatBytes limits the lines of a message. Discord accepts 2,000 characters.
	maxChatBytes = 1800
)

func newChat(url string) (*router.ServiceRouter, error) { return shoutrrr.CreateSender(url) }

// sendToChat sends one message. The library ends a delivery after 10 s, and does not retry.
func sendToChat(ctx context.Context, url string, alerts []*alert) error {
	chat, err := newChat(url)
	if err != nil {
		return err
	}
	sent := make(chan []error, 1)
	go func() { sent <- chat.Send(chatText(alerts), nil) }()
	select {
	case errs := <-sent:
		return errors.Join(errs...)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// chatText returns one line for each alert, as far as they fit. Several alerts get a first line with their numbers.
func chatText(alerts []*alert) string {
	var lines []string
	var size, firing int
	for _, alert := range alerts {
		if alert.firing() {
			firing++
		}
		line := alert.chatLine()
		size += len(line) + 1
		if size <= maxChatBytes || len(lines) == 0 {
			lines = append(lines, line)
		}
	}
	if more := len(alerts) - len(lines); more > 0 {
		lines = append(lines, fmt.Sprintf(`and %d more: see "muster get checks -A"`, more))
	}
	if len(alerts) == 1 {
		return lines[0]
	}
	return fmt.Sprintf("muster: %d new problems, %d resolved\n%s", firing, len(alerts)-firing, strings.Join(lines, "\n"))
}

func (a *alert) chatLine() string {
	switch {
	case a.firing():
		return a.Annotations["summary"] + ": " + a.Annotations["description"]
	case a.Labels["instance"] == "":
		return "Resolved: " + a.Annotations["summary"]
	}
	return fmt.Sprintf("%s is %s (check/%s), after %v %s", a.Labels["instance"], a.Annotations["resolution"], a.Labels["check"],
		a.EndsAt.Sub(a.StartsAt).Round(time.Second), strings.TrimPrefix(a.Labels["alertname"], "Check"))
}

var (
	anyURL = regexp.MustCompile(`[\w+.-]+://[^\s"]+`)
	// urlPart matches the parts of a URL that are long enough to be a token.
	urlPart = regexp.MustCompile(`[^/:@?&=,]{6,}`)
)

// withoutSecrets returns the text of an error without URLs, and without the parts of the given one. shoutrrr's errors quote the URL,
// also in forms of their own, and a token may be in any part of it.
func withoutSecrets(err error, secretURL string) string {
	text := anyURL.ReplaceAllString(err.Error(), "URL")
	_, rest, _ := strings.Cut(secretURL, ":")
	plain, _ := url.PathUnescape(rest)
	for _, part := range urlPart.FindAllString(rest+"/"+plain, -1) {
		text = strings.ReplaceAll(text, part, "…")
	}
	return fmt.Sprintf("%.300s", strings.Join(strings.Fields(text), " "))
}
