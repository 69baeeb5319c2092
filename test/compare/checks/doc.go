// Package checks probes generated servers with muster, with curl or dig, and with
// blackbox_exporter, and compares the verdicts.
// docs/reference/comparison.md lists the differences that remain, and the test fails for any other.
//
//   - http_test.go, tls_test.go, dns_test.go and names_test.go generate the servers.
//     convert_test.go generates the exporter's modules.
//   - redirect_test.go crosses routes of redirects with the settings of a request.
//   - getent_test.go compares the addresses of names with those of glibc.
//   - proxy_test.go puts tinyproxy and Squid in front of servers. Both programs are also needed
//     with recorded references.
//   - world_test.go has the private network, and probers_test.go runs the programs in it.
//   - compare_test.go compares the verdicts with each other, with the documentation and with
//     testdata/verdicts.txt.
//
// "make soak SUITE=verdicts" and "make ci STAGE=verdicts" run the comparison. They pass these
// variables:
//
//	MUSTER_BIN         the muster binary
//	MUSTER_REFERENCES  the directory that internal/tools/references.sh has filled, or "recorded"
//	MUSTER_CASES       a regular expression that selects cases by name, and logs their results (default: all, without a log)
//	UPDATE_GOLDEN      if set, the verdicts replace the recorded ones
package checks
