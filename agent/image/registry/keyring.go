package registry

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"

	"github.com/musterhq/muster/agent/container"
)

// credential is an entry of a Docker config. The zero value is anonymous access.
type credential struct {
	// pattern is HOST[:PORT][/PATH]. Each label of the host may have wildcards.
	pattern string
	auth    authn.AuthConfig
}

// id returns a hash that identifies the credential for the given registry host, without revealing
// the password.
func (c credential) id(host string) string {
	fields := []string{host, c.pattern, c.auth.Username, c.auth.Password, c.auth.IdentityToken, c.auth.RegistryToken}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", fields)))
}

// SecretIDs returns an ID for each credential in the given pull secrets. Compare the IDs with
// Session.SecretID to find out whether the image was pulled with one of these credentials.
func SecretIDs(ref Reference, secrets []container.DockerConfig) []string {
	ring, _ := parseSecrets(secrets) // invalid secrets are reported later, by Client.Try
	var ids []string
	for _, c := range ring {
		ids = append(ids, c.id(ref.Host))
	}
	return ids
}

type keyring []credential

// lookup returns the credentials that match a repository, using the same rules as the kubelet. The
// most specific match comes first.
func (k keyring) lookup(host, repository string) keyring {
	target := url.URL{Host: canonicalHost(host)}
	var found keyring
	for _, c := range k {
		patternHost, prefix, _ := strings.Cut(c.pattern, "/")
		pattern := url.URL{Host: patternHost}
		// Replace dots with slashes, so that a wildcard in path.Match matches only one DNS label.
		match, _ := path.Match(strings.ReplaceAll(pattern.Hostname(), ".", "/"), strings.ReplaceAll(target.Hostname(), ".", "/"))
		if match && pattern.Port() == target.Port() && strings.HasPrefix(repository, prefix) && !slices.Contains(found, c) {
			found = append(found, c)
		}
	}
	slices.SortStableFunc(found, func(a, b credential) int { return strings.Compare(b.pattern, a.pattern) })
	return found
}

func canonicalHost(host string) string {
	host = strings.ToLower(host)
	if host == "index.docker.io" || host == dockerHubServer {
		return dockerHub
	}
	return host
}

// parseSecrets returns the credentials in the valid secrets. If any secrets are invalid, it also
// returns the error for the last invalid secret.
func parseSecrets(secrets []container.DockerConfig) (ring keyring, invalid error) {
	for i, secret := range secrets {
		var config struct{ Auths json.RawMessage }
		if json.Unmarshal(secret, &config) != nil || config.Auths == nil {
			config.Auths = json.RawMessage(secret) // the .dockercfg format
		}
		more, err := parseAuths(config.Auths)
		if err != nil {
			invalid = fmt.Errorf("pull secret %d is invalid: %w", i+1, err)
		}
		ring = append(ring, more...)
	}
	return ring, invalid
}

func parseAuths(data []byte) (keyring, error) {
	var auths map[string]json.RawMessage
	if json.Unmarshal(data, &auths) != nil {
		return nil, errors.New(`want JSON of the form {"auths": {"HOST": {…}}}`)
	}
	var ring keyring
	for _, key := range slices.Sorted(maps.Keys(auths)) {
		var auth authn.AuthConfig
		if err := json.Unmarshal(auths[key], &auth); err != nil {
			return nil, fmt.Errorf("auths[%.100q]: %w", key, err)
		}
		host, prefix, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(key, "https://"), "http://"), "/")
		if version, rest, _ := strings.Cut(prefix, "/"); version == "v1" || version == "v2" {
			prefix = rest
		}
		if auth != (authn.AuthConfig{}) {
			ring = append(ring, credential{pattern: canonicalHost(host) + "/" + prefix, auth: auth})
		}
	}
	return ring, nil
}

var (
	// dockerCLIKeys are the keys of config.json that only affect the docker command.
	dockerCLIKeys = strings.Fields(`HttpHeaders aliases cliPluginsExtraDirs configFormat currentContext detachKeys experimental features
		imagesFormat kubernetes networksFormat nodesFormat plugins pluginsFormat proxies pruneFilters psFormat secretFormat
		serviceInspectFormat servicesFormat stackOrchestrator statsFormat tasksFormat volumesFormat`)
	authKeys = strings.Fields("auth username password identitytoken registrytoken email serveraddress")
)

// readAuthFile reads the node's Docker config.json. Unlike parseSecrets, it rejects unknown JSON
// fields.
func readAuthFile(file string) (ring keyring, err error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var config map[string]json.RawMessage
	if err := json.Unmarshal(data, &config); err != nil {
		return nil, err
	}
	for key, value := range config {
		switch {
		case key == "credsStore" || key == "credHelpers":
			if !slices.Contains([]string{`""`, "{}", "null"}, string(value)) {
				return nil, fmt.Errorf(`%q: credential helpers are not supported; put the credentials in "auths"`, key)
			}
		case key != "auths" && !slices.Contains(dockerCLIKeys, key):
			return nil, fmt.Errorf("unknown key %q", key)
		}
	}
	if config["auths"] == nil {
		return nil, nil
	}
	var auths map[string]map[string]any
	if err := json.Unmarshal(config["auths"], &auths); err != nil {
		return nil, fmt.Errorf("auths: %w", err)
	}
	for host, entry := range auths {
		for key := range entry {
			if !slices.Contains(authKeys, key) {
				return nil, fmt.Errorf("auths[%q]: unknown key %q", host, key)
			}
		}
	}
	return parseAuths(config["auths"])
}
