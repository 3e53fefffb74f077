// Package auth describes what the users of a cluster ask to do, for stele.Config.Authorize, and
// provides a list of rules that decides it.
//
//	rules, err := auth.ParseRules(`
//		api     orders,emails        write
//		mailer  queue:emails/sender  read
//		report  orders               view
//	`)
//	...
//	cfg.Authorize = rules.Authorize
//
// The same function decides about clients with a client's credential, the Kafka listener and the
// admin handler. See docs/security.md for the accesses that each call needs.
//
// # Giving running workers their own credential
//
// Workers that connect with the members' credential have all the rights of a member, and may have leaked the
// credential. To restrict them without an outage:
//
//  1. Restart the members one at a time with Authorize, and with either ClientCAFile or LoadSecrets.
//  2. Deploy the workers with their own credentials. With TLS, their CAFile must also contain the new CA for step 4.
//  3. Wait until the metric stele_clients_unrestricted is 0 on all members.
//  4. Replace the members' CA or secret, as docs/security.md describes.
package auth

import (
	"crypto/tls"
	"fmt"
	"net"
	"strings"

	"github.com/stelelog/stele/raftlog"
)

// An Access is an operation that a user asks to perform. At most one of Topic, Group, Store and
// Producer is set. If none is, the operation concerns the whole cluster.
type Access struct {
	User      string               // empty for a Kafka client that has not logged in
	Addr      net.Addr             // the client's address; nil unless Via is Kafka
	TLS       *tls.ConnectionState // nil unless Via is Kafka or Admin, and the listener uses TLS
	Operation Operation
	Topic     string
	Group     string // a consumer group
	Queue     string // a work queue of Topic, if the operation concerns only that
	Store     string // a key-value store, lease set, scheduler or state machine
	StoreKind string // of Store: "kv", "lease", "schedule" or "state"
	Producer  string // the name of a producer or transactor, which fences its earlier holder
	Via       Via
	// ViewOnly marks a second question about a Read that has just been denied, if the request changes
	// nothing. A function that allows only such reads lets a user see records, jobs and keys, but not
	// take jobs, join a group, attach a child or back up.
	ViewOnly bool
	// MirrorOnly marks a second question about a Write that has just been denied, if the request is that
	// of a mirror. A function that allows only such writes lets a user push to Topic under the user's own
	// name, and do nothing else to it.
	MirrorOnly bool
}

// An Operation is a kind of Access. Each is asked for separately: producers and consumers may also
// need Describe.
type Operation string

// The operations.
const (
	Describe Operation = "describe" // see settings, offsets and lag
	Read     Operation = "read"     // read records, consume as a group, work on a queue, query a store
	Write    Operation = "write"    // append records, change a store, use a producer's name
	Create   Operation = "create"   // create a topic, queue or store
	Alter    Operation = "alter"    // change settings, add partitions, move a group's or queue's position
	Delete   Operation = "delete"   // delete or undelete a topic; delete records, a group or a queue
	// Manage concerns the whole cluster. It allows restores, which can write anywhere, and through
	// the admin handler also changes to members and replicas.
	Manage Operation = "manage"
)

// Via names the listener at which a request arrived.
type Via string

// The listeners.
const (
	Client Via = "client" // the node's own port; see stele.Connect
	Kafka  Via = "kafka"
	Admin  Via = "admin"
)

// A DeniedError reports that a user may not do something. The request had no effect, and the outcome
// is Refused. An error that wraps it has the outcome Unknown if an earlier attempt, made before the
// right was withdrawn, may have had one.
type DeniedError struct {
	// Access is what was denied, without Addr and TLS. It has no Operation if only members may make
	// the request.
	Access Access
	// Reason is empty if the Authorize function returned false.
	Reason string
}

// Error returns a text that clients parse to rebuild the error.
func (e *DeniedError) Error() string {
	a := &e.Access
	var b strings.Builder
	fmt.Fprintf(&b, "access denied: user %q", a.User)
	for _, f := range [...][2]string{
		{"operation", string(a.Operation)}, {"topic", a.Topic}, {"queue", a.Queue}, {"group", a.Group},
		{"store", a.Store}, {"kind", a.StoreKind}, {"producer", a.Producer}, {"reason", e.Reason},
	} {
		if f[1] != "" {
			fmt.Fprintf(&b, ", %s %.255q", f[0], f[1])
		}
	}
	return b.String()
}

// Unwrap makes the error match stele.ErrRefused.
func (e *DeniedError) Unwrap() error { return raftlog.ErrRefused }
