// Package permit decides whether a user may make a request.
//
// The package that owns a request's format classifies it: it decodes the request and adds to a
// [Needs] each access that serving it would perform, directly or later. A request to which nothing
// was added is for members only, so a new one is denied until it is classified. The [Gate] then puts
// each access to the host's Authorize function.
//
// Classifying uses only the request and the metadata, or asks the partition's leader, so any member
// can do it. A relay relies on that, because the target does not learn the user. The member that admits a read of
// timers also classifies its response.
//
// The Gate runs one goroutine per call of Authorize.
package permit

import (
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
)

// View is the operation of a read that changes nothing. The Gate asks for auth.Read, and if that is denied,
// again with Access.ViewOnly. A request that takes, settles, commits or holds anything needs auth.Read.
const View auth.Operation = "view"

// Needs collects what one request needs. The first failure decides. See [Gate.Begin].
type Needs struct {
	Meta  *metastore.Store
	Names *Names

	gate       *Gate
	user       string
	accesses   []auth.Access
	appends    []appender // for the gate to remember if the request is allowed
	push       *push
	sight      Sight // the least that the user must have
	response   ResponseClassifier
	classified bool
	err        error
}

var errMembersOnly = errors.New("only members may make the request")

// Anyone allows the request to every user, unless it has other needs.
func (n *Needs) Anyone() { n.classified = true }

// MembersOnly denies the request to every user.
func (n *Needs) MembersOnly() { n.Fail(errMembersOnly) }

// Fail ends the request with err, and reports whether there is one. The outcome of err must be Retry
// or Refused.
func (n *Needs) Fail(err error) bool {
	if n.err == nil {
		n.err = err
	}
	return err != nil
}

// Add adds an access, without its user.
func (n *Needs) Add(a auth.Access) {
	// A request usually repeats its topics in runs. The Gate copes with other duplicates.
	n.classified = true
	if !slices.Contains(n.accesses[max(len(n.accesses)-4, 0):], a) {
		n.accesses = append(n.accesses, a)
	}
}

// Manage adds the access of requests that can write anywhere.
func (n *Needs) Manage() { n.Add(auth.Access{Operation: auth.Manage}) }

// Group adds an operation on a consumer group.
func (n *Needs) Group(op auth.Operation, name string) { n.Add(auth.Access{Operation: op, Group: name}) }

// Producer adds the use of a producer's or transactor's name, which may be empty.
func (n *Needs) Producer(name string) {
	n.Anyone()
	if name != "" {
		n.Add(auth.Access{Operation: auth.Write, Producer: name})
	}
}

// Log adds an operation on the topic or store whose log has an incarnation, and returns the access.
func (n *Needs) Log(op auth.Operation, id raftlog.Incarnation) auth.Access {
	a := n.resolve(op, id)
	n.Add(a)
	return a
}

// Append is Log for a write, and reports whether it goes to a store. It is on the path of every
// batch, so it first looks whether the user has just been allowed the same.
func (n *Needs) Append(id raftlog.Incarnation) (toStore bool) {
	key, known := n.gate.hasAppended(n.user, id)
	if known {
		n.Anyone()
		return false
	}
	return n.firstAppend(key)
}

func (n *Needs) firstAppend(key appender) (toStore bool) {
	a := n.Log(auth.Write, key.topic)
	if a.Topic != "" {
		n.appends = append(n.appends, key)
	}
	return a.Store != ""
}

// Topic is like Log for an operation that is not meant for stores. It could change one in ways that
// its commands cannot, so that needs Manage.
func (n *Needs) Topic(op auth.Operation, id raftlog.Incarnation) { n.Queue(op, id, "") }

// Queue is like Topic for one of the topic's queues.
func (n *Needs) Queue(op auth.Operation, id raftlog.Incarnation, name string) {
	a := ordinary(n.resolve(op, id))
	if a.Topic != "" {
		a.Queue = name
	}
	for _, a := range withContents(a) {
		n.Add(a)
	}
}

// TopicNamed is like Topic for a topic that need not exist.
func (n *Needs) TopicNamed(op auth.Operation, name string) { n.Add(ordinary(Of(op, name))) }

// IsMachine reports whether a log is that of a state machine, which its users run themselves.
func (n *Needs) IsMachine(id raftlog.Incarnation) bool {
	t, _ := n.topic(id)
	return reserved.HoldsMachine(&t) && Of(auth.Describe, t.Name).StoreKind == "state"
}

// Coordinator requires that a request be addressed to the coordinators of groups and transactions.
func (n *Needs) Coordinator(id raftlog.Incarnation) {
	if t, ok := n.topic(id); ok && t.Name != reserved.Coordinators {
		n.MembersOnly()
	}
}

// The next methods serve metastore.Classify, which cannot name operations.

// Create adds the creation of a topic or store. The first consumer creates the coordinators.
func (n *Needs) Create(name string, c metastore.TopicConfig) {
	switch {
	case name != reserved.Coordinators:
		n.Add(Of(auth.Create, name))
	case c == metastore.TopicConfig{Partitions: reserved.CoordinatorPartitions}:
		n.Anyone()
	}
}

// Alter and Delete add an operation on a topic or store.
func (n *Needs) Alter(id raftlog.Incarnation)  { n.Log(auth.Alter, id) }
func (n *Needs) Delete(id raftlog.Incarnation) { n.Log(auth.Delete, id) }

// AlterPart adds a change to the hidden store that is a part of a topic.
func (n *Needs) AlterPart(part, of raftlog.Incarnation) {
	if t, ok := n.topic(part); ok && t.Name != reserved.PostponedPrefix+hex.EncodeToString(of[:]) {
		n.MembersOnly()
	}
	n.Alter(of)
}

// Setting adds a change of a cluster-wide setting. Whoever may back up may record that.
func (n *Needs) Setting(key string) {
	if key == reserved.LastBackup {
		n.Add(auth.Access{Operation: auth.Read})
	} else {
		n.Manage()
	}
}

// Copy adds copying the records of one topic to another, which holds back the retention of the first.
func (n *Needs) Copy(from, to raftlog.Incarnation) {
	n.Topic(auth.Read, from)
	n.Topic(auth.Write, to)
}

func (n *Needs) topic(id raftlog.Incarnation) (metastore.Topic, bool) {
	t, err := n.Meta.TopicByIncarnation(id)
	if err != nil { // the client's metadata may be ahead
		n.Fail(raftlog.Retry(fmt.Errorf("stele: the member does not know topic %v yet", id)))
	}
	return t, err == nil
}

func (n *Needs) resolve(op auth.Operation, id raftlog.Incarnation) auth.Access {
	t, _ := n.topic(id)
	switch {
	case t.IsSystem():
		return ofCluster(op)
	case reserved.IsHidden(t.Name) && reads(op): // a part of another topic
		_, _ = hex.Decode(id[:], []byte(t.Name[len(reserved.PostponedPrefix):])) // IsHidden has checked it
		t, _ = n.topic(id)
	}
	return Of(op, t.Name)
}

// Of returns the access for an operation on the topic with a name, which may hold a store or the
// cluster's own state.
func Of(op auth.Operation, topic string) auth.Access {
	if kind, name, ok := reserved.Split(topic); ok {
		return auth.Access{Operation: op, Store: name, StoreKind: kind}
	}
	if topic == "" || strings.HasPrefix(topic, "+") || reserved.IsHidden(topic) {
		return ofCluster(op)
	}
	return auth.Access{Operation: op, Topic: topic}
}

func reads(op auth.Operation) bool { return op == auth.Describe || op == View || op == auth.Read }

// ofCluster returns the access for an operation on state that all users share.
func ofCluster(op auth.Operation) auth.Access {
	if !reads(op) {
		op = auth.Manage
	}
	return auth.Access{Operation: op}
}

func ordinary(a auth.Access) auth.Access {
	if a.Store != "" && !reads(a.Operation) {
		return auth.Access{Operation: auth.Manage}
	}
	return a
}
