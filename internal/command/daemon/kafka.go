package daemon

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"flag"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/network/exposure"
	"github.com/stelelog/stele/topic/kafka"
)

// kafkaFlags configures a node's optional Kafka listener.
type kafkaFlags struct {
	addr, advertise string
	users           *keyringUsers // nil without -keyring-file
	anonymous       bool          // clients need not log in
}

func (k *kafkaFlags) define(f *flag.FlagSet) {
	f.StringVar(&k.addr, "kafka", "",
		"`address` to serve Kafka clients on, with the API's certificate; the users of -keyring-file log in with SASL/PLAIN")
	f.StringVar(&k.advertise, "kafka-advertise", "",
		"`address` at which Kafka clients reach this node (default: -kafka, with a wildcard host replaced by the node's host)")
}

// completeKafka decides whether Kafka clients must log in, once all credentials are known.
func (n *Flags) completeKafka() error {
	k := &n.kafka
	c := &n.Config
	if k.addr == "" {
		if k.advertise != "" {
			return cmdline.Usagef("-kafka-advertise needs -kafka")
		}
		return nil
	}

	// Beside a credential, -trust-network is only left over from the time before it.
	hasCredential := c.Secret != nil || c.LoadSecrets != nil || c.TLS != nil || exposure.VerifiesPeers(c.ServerTLS)
	trusted := c.TrustNetwork && !hasCredential

	switch {
	case n.Admin.Token != "": // everyone logs in
	case c.Authorize != nil: // the rules say what a client without a login may do
		k.anonymous = true
	case k.users != nil: // a login would be pointless if a client without one had every right
	case exposure.IsLoopback(k.addr) || trusted:
		k.anonymous = true
	case !hasCredential: // a keyring would cut this node off from members that have none
		return cmdline.Usagef("-kafka %s: anyone who reaches it could read and delete all topics: "+
			"say what clients may do with -rules-file, or admit all of them with -trust-network", k.addr)
	default:
		return cmdline.Usagef("-kafka %s: anyone who reaches it could read and delete all topics: require a login with -keyring-file, "+
			"or say what clients may do with -rules-file, in which the line \"* * all\" allows everything", k.addr)
	}
	return nil
}

// serve serves l, unless it is nil, until stop is called or the node closes. It sends
// an error of the listener or its flags to failed; Watch reports those of the node.
func (k *kafkaFlags) serve(node *stele.Node, l net.Listener, token func() string, failed chan<- error) (stop func()) {
	if l == nil {
		return func() {}
	}
	cfg := kafka.Config{Advertise: k.advertise, AutoCreateTopics: true, AllowAnonymous: k.anonymous}
	if token() != "" || k.users != nil {
		k.users.secrets("") // so that an invalid edit cannot come before the first valid reading
		cfg.Authenticate = func(_ context.Context, user, password string) error {
			known := token() != "" && sameSecret([]byte(password), []byte(token()))
			for _, secret := range k.users.secrets(user) {
				known = sameSecret([]byte(password), secret) || known
			}
			if !known {
				return errors.New("wrong user or password")
			}
			return nil
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := kafka.Serve(ctx, node, l, cfg); errors.As(err, new(*stele.InvalidError)) || errors.As(err, new(*net.OpError)) {
			failed <- fmt.Errorf("-kafka: %w", err)
		}
	})
	return func() { cancel(); running.Wait(); _ = l.Close() }
}

// A heldListener accepts no connection until release is called. They wait in the backlog meanwhile.
type heldListener struct {
	net.Listener
	released chan struct{}
	release  func()
}

func holdListener(l net.Listener) *heldListener {
	released := make(chan struct{})
	return &heldListener{
		Listener: l,
		released: released,
		release:  sync.OnceFunc(func() { close(released) }),
	}
}

func (l *heldListener) Accept() (net.Conn, error) {
	<-l.released
	return l.Listener.Accept()
}

func (l *heldListener) Close() error {
	defer l.release()
	return l.Listener.Close()
}

func sameSecret(a, b []byte) bool {
	x := sha256.Sum256(a)
	y := sha256.Sum256(b)
	return subtle.ConstantTimeCompare(x[:], y[:]) == 1
}

// rereadKeyring is how long logins are checked before the keyring is read again.
const rereadKeyring = time.Second

// keyringUsers holds the clients' secrets of the last valid keyring. The node reports an invalid one.
type keyringUsers struct {
	file *cmdline.File

	mu      sync.Mutex
	read    time.Time
	clients map[string][][]byte
}

// secrets returns those of a user. k may be nil.
func (k *keyringUsers) secrets(user string) [][]byte {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if time.Since(k.read) >= rereadKeyring {
		k.read = time.Now()
		if s, err := readKeyring(k.file); err == nil {
			k.clients = s.Clients
		}
	}
	return k.clients[user]
}
