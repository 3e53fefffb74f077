package transport

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
)

// Secrets holds the join secrets that a node accepts. Each is MinSecret to MaxSecret random
// bytes, and no two may be equal.
type Secrets struct {
	// Members holds 1 to 4 secrets of members. When it dials, the node tries them in order.
	// To change the secret, list the new one before the old one on every node, then remove
	// the old one.
	Members [][]byte
	// Clients maps users to their secrets, at most 1,024 in all. A peer that proves one is a
	// client with that Peer.User. A user's name has 1 to 255 bytes.
	Clients map[string][][]byte
}

const (
	maxMemberSecrets = 4
	maxClientSecrets = 1024

	// reloadEvery is the minimum interval between reloads of certificates or secrets.
	reloadEvery = time.Second
	// reviewEvery is how often open connections are checked against the current credentials.
	reviewEvery = 30 * time.Second
)

var (
	errWithdrawn = errors.New("transport: the peer's credential is no longer accepted")
	errNotMember = errors.New("peer has a client's credential, but acts as a member")
)

// A secret is an accepted join secret. user is empty for the members'.
type secret struct {
	value []byte
	user  string
}

func (s secret) equal(o secret) bool { return s.user == o.user && bytes.Equal(s.value, o.value) }

// list validates s and returns copies of its secrets, the members' first.
func (s Secrets) list() (all []secret, err error) {
	if n := len(s.Members); n < 1 || n > maxMemberSecrets {
		return nil, fmt.Errorf("Secrets.Members has %d secrets, want 1 to %d", n, maxMemberSecrets)
	}

	fields := map[string]string{} // by secret
	add := func(field, user string, values [][]byte) {
		for i, v := range values {
			field := fmt.Sprintf("Secrets.%s[%d]", field, i)
			if other := fields[string(v)]; other != "" {
				err = fmt.Errorf("%s equals %s, want a secret of its own", field, other)
			} else if len(v) < MinSecret || len(v) > MaxSecret {
				err = fmt.Errorf("%s is %d bytes long, want %d to %d", field, len(v), MinSecret, MaxSecret)
			}
			fields[string(v)] = field
			all = append(all, secret{bytes.Clone(v), user})
		}
	}

	add("Members", "", s.Members)
	for _, user := range slices.Sorted(maps.Keys(s.Clients)) {
		if len(user) < 1 || len(user) > maxShort {
			return nil, fmt.Errorf("Secrets.Clients has a user of %d bytes, want 1 to %d", len(user), maxShort)
		}
		add(fmt.Sprintf("Clients[%q]", user), user, s.Clients[user])
	}

	if n := len(all) - len(s.Members); n > maxClientSecrets {
		return nil, fmt.Errorf("Secrets.Clients has %d secrets, want at most %d", n, maxClientSecrets)
	}
	return all, err
}

// A throttle lets one reload run at a time, at most every reloadEvery. A reload may block on the
// disk or on the application, but other handshakes do not wait for it.
type throttle struct {
	mu      sync.Mutex
	running bool
	last    time.Time
}

func (t *throttle) run(now time.Time, reload func()) {
	t.mu.Lock()
	due := !t.running && now.Sub(t.last) >= reloadEvery
	if due {
		t.running = true
		t.last = now
	}
	t.mu.Unlock()
	if !due {
		return
	}

	reload()

	t.mu.Lock()
	defer t.mu.Unlock()
	t.running = false
}

// secretStore holds the current secrets.
type secretStore struct {
	current atomic.Pointer[[]secret] // nil without secrets
	reloads throttle
}

// loadSecrets calls TCPConfig.LoadSecrets, if it is set, and adopts the result.
func (t *TCP) loadSecrets() error {
	if t.cfg.LoadSecrets == nil {
		return nil
	}
	all, err := t.callLoadSecrets()
	if err != nil {
		return fmt.Errorf("transport: LoadSecrets: %w", err)
	}

	if old := t.secrets.current.Swap(&all); old != nil && !slices.EqualFunc(*old, all, secret.equal) {
		t.cfg.Logger.Info("new secrets are in use", zap.Int("secrets", len(all)))
	}
	return nil
}

func (t *TCP) callLoadSecrets() (_ []secret, err error) {
	defer guarded{log: t.cfg.Logger}.recovered("LoadSecrets", &err)
	s, err := t.cfg.LoadSecrets()
	if err != nil {
		return nil, err
	}
	return s.list()
}

// currentSecrets returns the accepted secrets, reloading them if due.
func (t *TCP) currentSecrets() []secret {
	if t.cfg.LoadSecrets != nil {
		t.secrets.reloads.run(time.Now(), func() {
			if err := t.loadSecrets(); err != nil && t.notices.due("the node's own secrets") {
				t.cfg.Logger.Error("cannot use the new secrets; keeping the old ones", zap.Error(err))
			}
		})
	}

	if all := t.secrets.current.Load(); all != nil {
		return *all
	}
	return nil
}

// proof is what a peer has shown in the handshake. It is constant afterwards, except as noted.
type proof struct {
	secret secret // the zero value without a join secret

	// The remaining fields are set only with TCPConfig.TLS.
	chain    []*x509.Certificate
	usage    x509.ExtKeyUsage
	client   bool         // a client authority has signed chain
	at       time.Time    // of the handshake
	verified *credentials // that chain was last verified against; owned by review
}

// user returns the Peer.User of a peer with the given name. One client credential makes it a
// client, and the certificate is the stronger evidence.
func (p *proof) user(name string) string {
	if p.client {
		return name
	}
	return p.secret.user
}

// certifies reports whether the peer may use a name.
func (p *proof) certifies(name string) bool {
	return p.chain == nil || slices.Contains(p.chain[0].DNSNames, name)
}

// holds reports whether the current credentials still accept the peer, in the same role.
//
// A member's certificate may have expired since the handshake. Ending its connections would turn
// a forgotten renewal into an outage of the whole cluster.
func (p *proof) holds(secrets []secret, current *credentials, now time.Time) bool {
	if p.secret.value != nil && !slices.ContainsFunc(secrets, p.secret.equal) {
		return false
	}

	if !p.client {
		now = p.at
	}
	expired := func(c *x509.Certificate) bool { return now.After(c.NotAfter) }
	if p.chain == nil || (p.verified == current && !slices.ContainsFunc(p.chain, expired)) {
		return true
	}

	p.verified = current
	client, err := current.verifyPeer(p.chain, p.usage, now)
	return err == nil && client == p.client
}

// review closes the connections whose credentials were withdrawn, until Close. It is separate from
// watch because a reload may block.
func (t *TCP) review() {
	for sleep(t.ctx, t.ctx, reviewEvery) {
		// List the connections before loading the credentials. A connection that is opened later
		// may have proved a credential that is newer than those loaded here.
		conns := t.openConns()
		if len(conns) == 0 {
			continue
		}

		var current *credentials
		if t.keys != nil {
			current = t.keys.get()
		}
		secrets := t.currentSecrets()
		now := t.cfg.Clock.Now()

		for _, c := range conns {
			if !c.proof.holds(secrets, current, now) {
				p := c.peer.Load()
				t.notices.note(cmp.Or(p.User, "a member")+" (withdrawn)", "closed connections whose credential is no longer accepted",
					zap.String("name", p.Name), zap.String("user", p.User))
				c.close(errWithdrawn)
			}
		}
	}
}
