package setup

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// These regular expressions match lines in the output of "nft list ruleset" and of iptables-save.
var (
	dropsInput    = regexp.MustCompile(`hook input .*policy drop|^:INPUT DROP|^-A INPUT -j (DROP|REJECT)|^table inet firewalld`)
	dropsForward  = regexp.MustCompile(`hook forward .*policy drop`)
	portsOfRule   = regexp.MustCompile(`dports? (\{[^}]*\}|\S+)`)
	portRange     = regexp.MustCompile(`(\d+)(?:[-:](\d+))?`)
	accepts       = regexp.MustCompile(`\baccept\b|-j ACCEPT|_trusted`)
	drops         = regexp.MustCompile(`\b(drop|reject)\b|-j (DROP|REJECT)`)
	namesPeers    = regexp.MustCompile(`\b(saddr|iifname|iif) |(^| )-[si] `)
	namesProtocol = regexp.MustCompile(`\b(tcp|udp)\b`)
	namesLoopback = regexp.MustCompile(`"lo"|-i lo |127\.0\.0\.|::1\b|fe80:|muster-|docker|icmp`)
	// ownTable matches the tables to skip in the output of nft. These are muster's own table, those
	// for IPv6, and those that iptables manages, which are read from iptables-save instead.
	ownTable = regexp.MustCompile(`^table (\S+ muster|ip6 |ip (filter|nat|raw|mangle) )`)
)

type port struct {
	protocol string // tcp or udp
	number   int
}

func (p port) String() string { return fmt.Sprint("port ", p.number, "/", p.protocol) }

// blockedBy returns why a listing of firewall rules blocks one of the ports or the pod network, or
// "".
//
// blockedBy can't evaluate the rules exactly, because it does not know the other machines'
// addresses. If a rule accepts any source address or interface, blockedBy assumes that the rule
// lets the other machines in. So it may miss a fault, but should not report a false one. The agent
// later tests the pod network with real packets.
func blockedBy(rules string, ports []port) string {
	var closed, noForwarding, openToPeers, forwardsPeers, inForward, skip bool
	open := map[port]bool{}
	for line := range strings.Lines(rules) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "table ") {
			skip = ownTable.MatchString(line)
		}
		if skip {
			continue
		}
		// The rules of a forward chain begin at the line with "hook forward", and end where the
		// next chain begins.
		if strings.Contains(line, "hook forward") {
			inForward = true
		} else if strings.HasPrefix(line, "chain ") {
			inForward = false
		}
		closed = closed || dropsInput.MatchString(line)
		noForwarding = noForwarding || dropsForward.MatchString(line)
		named := portsOfRule.FindStringSubmatch(line)
		if named == nil {
			peers := accepts.MatchString(line) && namesPeers.MatchString(line) && !namesLoopback.MatchString(line)
			if peers && !inForward && !strings.Contains(strings.ToLower(line), "forward") {
				openToPeers = true
			}
			mayAcceptPods := peers || strings.Contains(line, "jump ") || strings.Contains(line, "muster-")
			if inForward && mayAcceptPods {
				forwardsPeers = true
			}
			continue
		}
		for _, port := range ports {
			switch {
			case !inRanges(named[1], port.number), namesProtocol.MatchString(line) && !strings.Contains(line, port.protocol):
			case accepts.MatchString(line):
				open[port] = true
			case drops.MatchString(line) && !namesPeers.MatchString(line) && !open[port] && !openToPeers:
				return fmt.Sprintf("a rule blocks %v: %s", port, line)
			}
		}
	}
	if i := slices.IndexFunc(ports, func(p port) bool { return !open[p] }); closed && !openToPeers && i >= 0 {
		return fmt.Sprintf("incoming connections are blocked by default, and no rule accepts %v", ports[i])
	}
	if noForwarding && !forwardsPeers {
		return "a forward chain drops the packets of pods"
	}
	return ""
}

// inRanges reports whether a list such as "{ 22, 7700-7706 }" or "22,7700:7706" includes the port.
func inRanges(list string, port int) bool {
	return slices.ContainsFunc(portRange.FindAllStringSubmatch(list, -1), func(m []string) bool {
		first, _ := strconv.Atoi(m[1])
		// For a single port, m[2] is empty and last is 0.
		last, _ := strconv.Atoi(m[2])
		return first <= port && port <= max(first, last)
	})
}
