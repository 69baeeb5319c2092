package resolve

import "testing"

func modules(line string) func(*scene) {
	return func(s *scene) { s.nsswitch = "# hosts: none\npasswd: files\nhosts:\t" + line + " # wins\n" }
}

func lacks(module string) string {
	return "node : resolve: the node looks up this name with " + module + " (nsswitch.conf), …"
}

func TestNsswitchOrdersTheHostsFileAndTheNameServers(t *testing.T) {
	const inDNS, inHosts, unasked = "192.0.2.1", "192.0.2.3", "node : resolve: the node's nsswitch.conf does not let …"
	s := withRules("both|dns: "+inDNS, "broken: SERVFAIL")
	s.hosts = inHosts + " both.test hosts.test broken.test"
	for line, want := range map[string][4]string{
		"files dns":                           {inHosts, inHosts, inDNS, inHosts},
		"resolve [!UNAVAIL=return] files dns": {inHosts, inHosts, inDNS, inHosts},
		"files [SUCCESS=return] dns":          {inHosts, inHosts, inDNS, inHosts},
		"dns files":                           {inDNS, inHosts, inDNS, inHosts},
		"dns [ notfound = return ] files":     {inDNS, noSuchHost, inDNS, inHosts},
		"dns [!UNAVAIL=return] files":         {inDNS, noSuchHost, inDNS, inHosts},
		"dns":                                 {inDNS, noSuchHost, inDNS, ofName + "got SERVFAIL"},
		"files":                               {inHosts, inHosts, unasked, inHosts},
		"files[NOTFOUND=return] dns":          {inHosts, inHosts, unasked, inHosts},
	} {
		for i, name := range []string{"both.test", "hosts.test", "dns.test", "broken.test"} {
			t.Run(line+" "+name, func(t *testing.T) { s.with(modules(line)).with(host(name)).want(t, want[i]) })
		}
	}
}

// nss-mdns 0.15 resolves only the names with two labels, and none if a name server has a SOA record
// for "local"; see its README.
func TestNameForMDNSIsErrored(t *testing.T) {
	s := withRules().with(modules("files mdns4_minimal [NOTFOUND=return] dns")).with(host("nas.local"))
	s.want(t, lacks("mdns4_minimal"))
	s.with(host("NAS.Local.")).want(t, lacks("mdns4_minimal"))
	s.first(": silent").want(t, lacks("mdns4_minimal"))
	s.with(func(s *scene) { s.hosts = "192.0.2.3 nas.local" }).want(t, "192.0.2.3")
	for _, name := range []string{"db.cluster.local", "site.test", "nas"} {
		s.with(host(name)).want(t, noSuchHost)
	}
	s.with(servers("10.0.0.1")).want(t, noSuchHost)
	s.with(modules("files dns")).want(t, noSuchHost)
	s.with(modules("files dns mdns")).want(t, lacks("mdns"))
	s.first("SOA: soa").want(t, noSuchHost)

	s = s.first("nas: 192.0.2.1")
	s.want(t, lacks("mdns4_minimal"))
	s.first("SOA: soa").want(t, "192.0.2.1")
	s.with(modules("files dns mdns")).want(t, "192.0.2.1")
}

func TestMissingNameIsErroredOnlyIfALackingModuleMayKnowIt(t *testing.T) {
	s := withRules("known: 192.0.2.1")
	for _, module := range []string{"wins", "libvirt", "mymachines"} {
		s := s.with(modules("files " + module + " dns"))
		s.with(host("guest")).want(t, lacks(module))
		s.with(host("known")).want(t, "192.0.2.1")
		s.with(host("gone.test")).want(t, noSuchHost)
	}
	s = s.with(modules("files dns myhostname"))
	for _, name := range []string{"localhost", "app.localhost", "localhost.localdomain", "_gateway"} {
		s.with(host(name)).want(t, lacks("myhostname"))
	}
	s.with(host("notlocalhost")).want(t, noSuchHost)
}
