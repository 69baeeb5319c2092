package spec

import "testing"

// The rule is that of Kubernetes' IsDNS1123SubdomainWithUnderscore.
func TestSearchDomainMayHaveUnderscores(t *testing.T) {
	for domain, valid := range map[string]bool{
		"_sub.example": true, "a._b.example.": true, "a_b.example": true, ".": true,
		"__a.example": false, "a_.example": false, "_.example": false, ".example": false, "": false,
	} {
		p := &Pod{Spec: &PodSpec{DNS: &DNSConfig{Searches: []string{domain}}}}
		got := true
		for _, e := range ValidatePod(p, Options{}) {
			got = got && e.Path != "spec.dnsConfig.searches[0]"
		}
		if got != valid {
			t.Errorf("%q: valid %v, want %v", domain, got, valid)
		}
	}
}
