package cluster

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/url"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
)

// givenVotes returns a vote for each path to an address. A path is a list of hops, where * is a
// silent one, or a message after a "!".
// "..." stands for silent hops up to the highest TTL.
func givenVotes(address string, paths ...string) (votes []*musterv1.NodeVote) {
	for i, text := range paths {
		p := &musterv1.Path{Time: timestamppb.Now(), Address: address, Reached: strings.HasSuffix(text, address)}
		text, p.Message, _ = strings.Cut(text, "!")
		text = strings.Replace(text, "...", strings.Repeat("* ", 31-len(strings.Fields(text))), 1)
		for j, hop := range strings.Fields(text) {
			p.Hops = append(p.Hops, &musterv1.PathHop{Ttl: int32(j + 1)})
			if hop != "*" {
				p.Hops[j].Address, p.Hops[j].Rtt = hop, durationpb.New(time.Duration(j+1)*700*time.Microsecond)
			}
		}
		votes = append(votes, &musterv1.NodeVote{Node: nodeName(i), Vote: musterv1.Vote_VOTE_FAIL, Path: p})
		if p.Reached {
			votes[i].Vote = musterv1.Vote_VOTE_PASS
		}
	}
	return votes
}

// serveGiven starts an API that answers each method with given messages, and returns the file of a
// client's config for it.
func (c *Cluster) serveGiven(responses map[string][]proto.Message) (config string) {
	key, err := identity.NewKey()
	c.noError(err)
	issue := func(template, parent *x509.Certificate) *x509.Certificate {
		template.NotAfter = time.Now().Add(time.Hour)
		der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), key)
		c.noError(err)
		cert, err := x509.ParseCertificate(der)
		c.noError(err)
		return cert
	}
	ca := &x509.Certificate{IsCA: true, BasicConstraintsValid: true}
	ca.Subject.CommonName = "given"
	ca = issue(ca, ca)
	cert := issue(&x509.Certificate{URIs: []*url.URL{identity.Principal{Kind: identity.KindCoordinator, Name: "given"}.URI()}}, ca)
	serve := func(_ any, stream grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(stream)
		given := responses[path.Base(method)]
		_ = stream.RecvMsg(&emptypb.Empty{})
		for _, m := range given {
			_ = stream.SendMsg(m)
		}
		if strings.Contains(method, "/Watch") {
			_ = stream.SendMsg(&musterv1.WatchPodsResponse{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED})
			<-stream.Context().Done()
		} else if given == nil {
			return stream.SendMsg(&emptypb.Empty{})
		}
		return nil
	}
	own := &tls.Certificate{Certificate: [][]byte{cert.Raw}, PrivateKey: key}
	server := grpc.NewServer(grpc.UnknownServiceHandler(serve), grpc.Creds(credentials.NewServerTLSFromCert(own)))
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	c.noError(err)
	go server.Serve(listener)
	c.t.Cleanup(server.Stop)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	c.noError(err)
	config = filepath.Join(c.t.TempDir(), "client.yaml")
	file := clientconfig.Config{Contexts: []clientconfig.Context{{
		Name: "given", Server: listener.Addr().String(), CA: string(identity.EncodePEM(ca)), Certificate: string(identity.EncodePEM(cert)),
		Key: string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})),
	}}}
	c.noError(file.Save(config))
	return config
}

// testPathsOnPage uses given paths, because real routers can't cheaply make these shapes.
func testPathsOnPage(t *testing.T, w *watchedCluster) {
	const shared, v6 = " 10.80.4.1 10.80.5.1 ...", "2001:0db8:aaaa:bbbb:cccc:dddd:eeee:"
	var long string
	for i := range 30 {
		long += fmt.Sprintf(" 172.16.%d.1", i)
	}
	cases := map[string][]*musterv1.NodeVote{
		"joined": givenVotes("10.80.9.9", "10.80.1.1"+shared, "10.80.2.1"+shared, "10.80.3.1 * 10.80.3.9"+shared),
		"mixed": givenVotes(v6+"9999", "fd00:1::1 fd00:a::1 "+v6+"5555 ...", "fd00:2::1 fd00:a::1 "+v6+"5555 ...",
			"fd00:3::1 "+v6+"5555 "+v6+"9999", "fd00:4::1 * * *", "fd00:1::1"+strings.Repeat(" fd00:b::1 fd00:c::1", 14),
			"!the address rules deny the address", "* * *", "fd00:3::1 * "+v6+"5555 ...", "fd00:2::1 fd00:a::1 "+v6+"9999"),
		"long": givenVotes("10.80.9.9", long),
	}
	const added, target = musterv1.ChangeType_CHANGE_TYPE_ADDED, "tcp://db.example.test:5432"
	past := &musterv1.CheckTransition{Time: timestamppb.Now(), Verdict: musterv1.CheckVerdict_CHECK_VERDICT_DOWN, Votes: cases["joined"]}
	responses := map[string][]proto.Message{"GetCheckHistory": {
		&musterv1.GetCheckHistoryResponse{History: &musterv1.TargetRecord{CreateTime: past.Time, Transitions: []*musterv1.CheckTransition{past}}},
	}}
	for name, votes := range cases {
		check := &musterv1.Check{Meta: &musterv1.ObjectMeta{Namespace: "default", Name: name}}
		responses["WatchChecks"] = append(responses["WatchChecks"], &musterv1.WatchChecksResponse{Type: added, Check: check})
		responses["WatchCheckTargets"] = append(responses["WatchCheckTargets"], &musterv1.WatchCheckTargetsResponse{
			Type: added, Target: &musterv1.CheckTarget{Namespace: "default", Check: name, Target: target, Verdict: past.Verdict, Votes: votes},
		})
	}
	w.tab.open(w.startPage("paths", "--config", w.serveGiven(responses)))
	w.base = eval[string](w.tab, "location.href")
	defer w.tab.open(w.link)

	w.tab.open(w.targetURL("joined", target))
	w.tab.await("10.80.5.1 last answer on 3 paths no answer up to hop 30 10.80.9.9 not reached", "need not be at fault",
		"Paths at that time")
	eval[any](w.tab, `document.querySelector("td summary").click()`)
	w.tab.awaitTrue(`[...document.querySelectorAll(".paths svg")].filter(svg => svg.checkVisibility()).length === 2`)
	for name := range cases {
		w.tab.open(w.targetURL(name, target))
		w.tab.resize(360, "dark")
		wrong := eval[[]string](w.tab, `(svg => [...svg.querySelectorAll("text")].filter((text, i, all) => {
			const box = text.getBoundingClientRect(), above = all[i - 1]?.getBoundingClientRect().bottom ?? 0;
			return box.height < 8 || box.top < above - 2 || box.right > svg.getBoundingClientRect().right;
		}).map(text => text.textContent))(document.querySelector(".paths svg"))`)
		if len(wrong) > 0 {
			t.Errorf("%s: on a phone, these labels are tiny, overlap or are cut off: %q", name, wrong)
		}
	}
	w.inspect("paths", "joined", w.targetURL("joined", target), "mixed", w.targetURL("mixed", target), "long", w.targetURL("long", target))
}
