package transport_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

type option = func(*transport.TCPConfig)

// whoami answers "user" with the caller's user, "wait" when its context ends, and a number with that
// many bytes.
type whoami struct{ transport.Handler }

func (whoami) HandleCall(ctx context.Context, from transport.Peer, method string, _ []byte) ([]byte, error) {
	if n, err := strconv.Atoi(method); err == nil {
		return make([]byte, n), nil
	}
	if method == "wait" {
		<-ctx.Done()
	}
	return []byte(from.User), nil
}

// A site is a network with the member "m".
type site struct {
	*testing.T
	*pipes
	member *transport.TCP
	nodes  uint64
}

func newSite(t *testing.T, change ...option) *site {
	s := &site{T: t, pipes: newPipes()}
	s.make = pipenet.Pipe
	s.member = s.node("m", change...)
	return s
}

func (s *site) node(name string, change ...option) *transport.TCP {
	tr := s.tcp(s.T, name+":1", change...)
	s.nodes++
	require.NoError(s, tr.Start(transport.Identity{Cluster: "test", Name: name, Node: s.nodes, Process: s.nodes}, whoami{}))
	s.Cleanup(func() { _ = tr.Close() })
	return tr
}

// client starts a transport that only dials.
func (s *site) client(name string, change ...option) *transport.TCP {
	return s.node(name, append(change, func(c *transport.TCPConfig) { c.Listener = nil })...)
}

// userOf returns the user that the member sees, or "refused".
func (s *site) userOf(tr *transport.TCP) string {
	user, err := tr.Call(s.Context(), "m:1", "user", nil)
	if errors.Is(err, transport.ErrUnreachable) {
		return "refused"
	}
	require.NoError(s, err)
	return string(user)
}

func key(name string) []byte { return fmt.Appendf(nil, "%-32s", name) }

func proving(name string) option { return func(c *transport.TCPConfig) { c.Secret = key(name) } }

// A vault holds secrets that change.
type vault struct {
	atomic.Pointer[transport.Secrets]
}

func (v *vault) set(clients map[string][][]byte, members ...string) *vault {
	s := transport.Secrets{Clients: clients}
	for _, m := range members {
		s.Members = append(s.Members, key(m))
	}
	v.Store(&s)
	return v
}

func (v *vault) use(c *transport.TCPConfig) {
	c.LoadSecrets = func() (transport.Secrets, error) { return *v.Load(), nil }
}

var twoUsers = map[string][][]byte{"mail": {key("mail"), key("mail 2")}, "billing": {key("billing")}}

// presenting uses a certificate of a, and trusts the members' authority.
func (a *authority) presenting(t *testing.T, name string, members *authority, change ...func(*x509.Certificate)) option {
	cert := a.issue(t, name, change...)
	return func(c *transport.TCPConfig) {
		c.TLS = &transport.TLS{Load: func() (tls.Certificate, *x509.CertPool, error) { return cert, members.pool, nil }}
	}
}

func writeAuthorities(t *testing.T, path string, all ...*authority) {
	var bundle []byte
	for _, a := range all {
		bundle = append(bundle, pemOf(a.cert.Raw)...)
	}
	require.NoError(t, os.WriteFile(path, bundle, 0o600))
}

func trustingClients(t *testing.T, all ...*authority) (option, string) {
	path := filepath.Join(t.TempDir(), "clients.pem")
	writeAuthorities(t, path, all...)
	return func(c *transport.TCPConfig) { c.TLS.ClientCAFile = path }, path
}

func TestCredentialDecidesUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members, clients := newAuthority(t), newAuthority(t)
		trust, _ := trustingClients(t, clients)
		s := newSite(t, members.load(t, "m"), trust, new(vault).set(twoUsers, "member").use)
		onlyClientAuth := func(c *x509.Certificate) { c.ExtKeyUsage = c.ExtKeyUsage[1:] }
		for _, c := range []struct {
			signer       *authority
			secret, want string
		}{
			{members, "member", ""}, {members, "mail", "mail"}, {members, "mail 2", "mail"}, {members, "billing", "billing"},
			{clients, "member", "w"}, {clients, "mail", "w"}, {clients, "unknown", "refused"}, {newAuthority(t), "member", "refused"},
		} {
			require.Equal(t, c.want, s.userOf(s.client("w", c.signer.presenting(t, "w", members, onlyClientAuth), proving(c.secret))), c.secret)
		}
		require.Equal(t, "refused", s.userOf(s.node("n", clients.presenting(t, "n", members), proving("member"))), "a client with an address")

		// Custom TLS, unlike TCPConfig.TLS, presents a certificate that lacks the node's name.
		for _, names := range [][]string{nil, {"w"}} {
			cert := clients.issue(t, "w", func(c *x509.Certificate) { c.DNSNames = names })
			require.Equal(t, "refused", s.userOf(s.client("admin", proving("member"), func(c *transport.TCPConfig) {
				c.ClientTLS = &tls.Config{Certificates: []tls.Certificate{cert}, InsecureSkipVerify: true, NextProtos: []string{"stele/1"}}
			})))
		}

		w := s.client("w", clients.presenting(t, "w", members), proving("member"))
		_, err := w.OpenStream(t.Context(), "m:1", "s")
		require.ErrorIs(t, err, transport.ErrUnreachable)
		w.Send("m:1", transport.Control, []byte("vote"))
		pass(time.Second)
		require.Zero(t, s.member.Stats().Classes[transport.Control].FramesReceived)
	})
}

func TestClientCannotDisplaceMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, new(vault).set(twoUsers, "member").use)
		client, member := s.client("n", proving("mail")), s.node("n", proving("member"))
		client.SetIdentity(transport.Identity{Cluster: "test", Name: "n", Node: s.nodes, Process: 99})
		require.Equal(t, "mail", s.userOf(client))
		require.Equal(t, "", s.userOf(member))
	})
}

func TestClientAuthorityMustBeSeparate(t *testing.T) {
	members, other := newAuthority(t), newAuthority(t)
	below := &authority{cert: members.sign(t, &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}, other.key)}
	for want, c := range map[string]struct{ signer, clients *authority }{
		"include or have signed":      {members, members},
		"authorities include or have": {members, below},
		"this node's own certificate": {other, other},
	} {
		trust, _ := trustingClients(t, c.clients)
		tr := newPipes().tcp(t, "m:1", c.signer.presenting(t, "m", members), trust)
		require.ErrorContains(t, tr.Start(identity("m"), whoami{}), want)
		require.NoError(t, tr.Close())
	}
}

func TestBadSecretsAreRejected(t *testing.T) {
	for want, v := range map[string]*vault{
		"Secrets.Members has 0 secrets":                      new(vault).set(twoUsers),
		`Secrets.Clients["mail"][0] equals Secrets.Members[`: new(vault).set(twoUsers, "mail"),
		`Secrets.Clients["a"][0] is 5 bytes long`:            new(vault).set(map[string][][]byte{"a": {[]byte("short")}}, "member"),
		"has a user of 0 bytes":                              new(vault).set(map[string][][]byte{"": {key("x")}}, "member"),
	} {
		tr := newPipes().tcp(t, "m:1", v.use)
		require.ErrorContains(t, tr.Start(identity("m"), whoami{}), want)
		require.NoError(t, tr.Close())
	}
}

func TestSecretRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := new(vault).set(nil, "old")
		s := newSite(t, v.use)
		old, both := s.client("old", proving("old")), s.node("both", new(vault).set(nil, "new", "old").use)
		require.Equal(t, "", s.userOf(old))
		require.Equal(t, "", s.userOf(both), "it falls back")

		v.set(nil, "new", "old")
		pass(time.Minute)
		require.Equal(t, "", s.userOf(s.node("new", proving("new"))))
		v.set(nil)
		pass(time.Minute)
		require.Equal(t, "", s.userOf(old))
		require.Zero(t, old.Stats().Reconnects, "neither a new secret nor an invalid list ends a connection")

		v.set(map[string][][]byte{"workers": {key("old")}}, "new")
		pass(time.Minute)
		require.Equal(t, "workers", s.userOf(old), "its connection as a member has ended")
		require.Equal(t, "", s.userOf(both))
		require.Equal(t, "", s.userOf(s.node("reversed", new(vault).set(nil, "old", "new").use)))

		v.set(nil, "new")
		pass(time.Minute)
		require.Equal(t, "refused", s.userOf(old))
	})
}

func TestWithdrawnCertificatesEndConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members, former, kept, withdrawn := newAuthority(t), newAuthority(t), newAuthority(t), newAuthority(t)
		f := files(t.TempDir())
		members.write(t, f, "m", members, former)
		trust, path := trustingClients(t, kept, withdrawn)
		s := newSite(t, func(c *transport.TCPConfig) { c.TLS = f }, trust)
		brief := func(c *x509.Certificate) { c.NotAfter = time.Now().Add(90 * time.Second) }
		all := []*transport.TCP{
			s.client("w", kept.presenting(t, "w", members)), s.client("w", members.presenting(t, "w", members, brief)),
			s.client("w", kept.presenting(t, "w", members, brief)),
			s.client("w", withdrawn.presenting(t, "w", members)), s.client("w", former.presenting(t, "w", members)),
		}
		expect := func(users ...string) {
			t.Helper()
			for i, tr := range all {
				require.Equal(t, users[i], s.userOf(tr), i)
			}
		}
		expect("w", "", "w", "w", "")
		writeAuthorities(t, path, kept)
		pass(time.Minute)
		expect("w", "", "w", "refused", "")
		pass(90 * time.Second)
		expect("w", "", "refused", "refused", "")
		writeAuthorities(t, f.CAFile, members)
		pass(time.Minute)
		expect("w", "", "refused", "refused", "refused")
		require.Zero(t, all[0].Stats().Reconnects)
	})
}

func limitedSite(t *testing.T, limits transport.UserLimits) *site {
	return newSite(t, new(vault).set(twoUsers, "member").use, func(c *transport.TCPConfig) { c.UserLimits = limits })
}

// occupy starts calls that last until the returned function is called.
func (s *site) occupy(tr *transport.TCP, calls, size int) (end func()) {
	ctx, cancel := context.WithCancel(s.Context())
	var wg sync.WaitGroup
	for range calls {
		wg.Go(func() { _, _ = tr.Call(ctx, "m:1", "wait", make([]byte, size)) })
	}
	synctest.Wait()
	return func() { cancel(); wg.Wait(); synctest.Wait() }
}

func TestUserConnectionsAndRequestsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := limitedSite(t, transport.UserLimits{Connections: 2, Requests: 3})
		a, b, c := s.client("a", proving("mail")), s.client("b", proving("mail 2")), s.client("c", proving("mail"))
		require.Equal(t, "mail mail", s.userOf(a)+" "+s.userOf(b))
		_, err := c.Call(t.Context(), "m:1", "user", nil)
		refused, _ := errors.AsType[*transport.HandshakeError](err)
		require.NotNil(t, refused, err)
		require.Equal(t, transport.RefusedBusy, refused.Reason)

		end := s.occupy(a, 3, 0)
		require.Equal(t, "refused", s.userOf(b))
		require.Equal(t, "billing", s.userOf(s.client("d", proving("billing"))))
		for range 3 {
			member := s.client("e", proving("member"))
			defer s.occupy(member, 4, 0)()
			require.Equal(t, "", s.userOf(member))
		}
		end()
		require.Equal(t, "mail", s.userOf(b))
		require.NoError(t, a.Close())
		pass(time.Second)
		require.Equal(t, "mail", s.userOf(c))
		require.EqualValues(t, 2, s.member.Stats().Limited)
	})
}

func TestUserRequestBytesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := limitedSite(t, transport.UserLimits{Bytes: 64 << 10})
		large := func(tr *transport.TCP) error {
			_, err := tr.Call(t.Context(), "m:1", "user", bytes.Repeat([]byte("x"), 100<<10))
			return err
		}
		other := s.client("other", proving("mail"))
		var ends []func()
		for range 4 {
			require.NoError(t, large(other), "one client cannot use up its user's bytes")
			tr := s.client("w", proving("mail"))
			ends = append(ends, s.occupy(tr, 8, 16<<10))
			require.ErrorIs(t, large(tr), transport.ErrUnreachable)
			require.Equal(t, "mail", s.userOf(tr), "a small request passes")
		}
		require.ErrorIs(t, large(other), transport.ErrUnreachable)
		require.NoError(t, large(s.client("b", proving("billing"))))
		for _, end := range ends {
			end()
		}
		require.NoError(t, large(other))
	})
}

// A frozenConn stops reading while its channel is open.
type frozenConn struct {
	net.Conn
	thaw *atomic.Pointer[chan struct{}]
}

func (c frozenConn) Read(b []byte) (int, error) {
	if thaw := c.thaw.Load(); thaw != nil {
		<-*thaw
	}
	return c.Conn.Read(b)
}

// late delays responses, so that they are all due at once.
type late struct{ whoami }

func (h late) HandleCall(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	time.Sleep(100 * time.Millisecond)
	return h.whoami.HandleCall(ctx, from, method, req)
}

func TestUnreadResponsesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{T: t, pipes: newPipes()}
		s.member = s.tcp(t, "m:1", new(vault).set(twoUsers, "member").use, func(c *transport.TCPConfig) { c.UserLimits.Bytes = 256 << 10 })
		start(t, s.member, "m", &host{call: late{}.HandleCall})
		var frozen atomic.Pointer[chan struct{}]
		s.wrap = func(c net.Conn) net.Conn { return frozenConn{c, &frozen} }
		w := s.client("w", proving("mail"))
		require.Equal(t, "mail", s.userOf(w))
		s.wrap = nil

		thaw := make(chan struct{})
		frozen.Store(&thaw)
		resume := sync.OnceFunc(func() { close(thaw) })
		defer resume()
		var sent, dropped atomic.Int64
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() {
				if _, err := w.Call(t.Context(), "m:1", "65536", nil); err == nil {
					sent.Add(1)
				} else if remote, ok := errors.AsType[*transport.RemoteError](err); ok && remote.Code == "answer_dropped" {
					dropped.Add(1)
				}
			})
		}
		pass(time.Second)
		require.Equal(t, "mail", s.userOf(s.client("other", proving("mail"))))
		served := s.member.Stats().CallsServed
		wg.Go(func() { _, _ = w.Call(t.Context(), "m:1", "user", nil) })
		pass(time.Second)
		require.Equal(t, served, s.member.Stats().CallsServed, "its requests are not read")
		resume()
		wg.Wait()
		require.Equal(t, served+1, s.member.Stats().CallsServed)
		require.EqualValues(t, 2, sent.Load(), "a quarter of twice the limit")
		require.EqualValues(t, 18, dropped.Load())
		for range 20 {
			_, err := w.Call(t.Context(), "m:1", "65536", nil)
			require.NoError(t, err)
		}
	})
}
