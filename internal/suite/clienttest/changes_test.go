//go:build integration

package clienttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/topic/typed"
)

// A change is a public call that changes something. Each trial gives it a new topic.
type change struct {
	name   string // Type.Method, and possibly a variant after a space
	topic  stele.TopicConfig
	start  step // starts the cluster and the caller; only in clusterChanges
	setup  step
	do     func(w *trial, ctx context.Context, n *stele.Node) error
	done   func(*trial) bool // reports whether the change is in effect, exactly once
	undo   step              // the opposite change, if there is one
	traits trait
}

// A step is what another node does.
type step func(*trial)

type trait uint16

const (
	sample      trait = 1 << iota // it runs outside the long suite too
	revised                       // it names a revision, so a request that outlives its call undoes nothing
	unprovable                    // the opposite change may leave the outcome unknown even with request IDs
	sentOnce                      // it is in no log, so it has no request ID, and any fault leaves the outcome unknown
	membersOnly                   // clients do not have it
	local                         // it trusts the local metadata, by contract
	keepsTopic                    // only its setup is news to a lagging node, not a new topic
	concurrent                    // several members may call it at once, and all succeed
)

// A trial is one call with one fault. Its Fixture calls a healthy member.
type trial struct {
	*feature.Fixture
	change
	*require.Assertions

	caller *stele.Node
	link   *faultyLink
	ids    bool // the change has a request ID

	name     string // of the topic, and of the queue
	key      string // new with each incarnation of the topic: a group, key, lease or second topic
	job      stele.QueueMessage
	rev      kv.Revision
	held     *lease.Lease
	rival    *stele.Transactor
	claim    metastore.ProducerRequest
	token    lease.Token
	from, to string       // members
	file     bytes.Buffer // a backup
	bucket   bucket.Memory

	// For a trial that starts its own cluster.
	waiting  []*stele.Node // for Bootstrap
	reported atomic.Int32  // calls that say that they made the change
	dir      string        // in quarantine
	history  string        // has replaced the cluster's

	producers  map[*stele.Node]*stele.Producer
	mu         sync.Mutex // guards schedulers
	schedulers map[*stele.Node]*schedule.Scheduler
	machines   map[*stele.Node]*state.Replica[int]
	counts     tally // the machine of the healthy member
}

const (
	faultyMember = 3
	lag          = 200 * time.Millisecond
	maxRequests  = 12 // of one call; background requests could go on for ever
)

// Every change meets every fault at each of its requests.
func TestAChangeTakesEffectOnceAndItsResultIsTrue(t *testing.T) {
	longtest.SkipSlow(t)
	for _, c := range changes() {
		if longtest.Quick() && c.traits&sample == 0 {
			continue
		}
		t.Run(c.name, func(t *testing.T) { tryFaults(t, c) })
	}
}

func tryFaults(t *testing.T, c change) {
	member := &faultyLink{}
	client := &faultyLink{}
	configure := func(cfg *stele.Config) {
		cfg.NoRebalance = true
		if cfg.Name == fmt.Sprint("node-", faultyMember) {
			cfg.Observer = true
			member.Transport = cfg.Transport
			cfg.Transport = member
		}
	}

	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Allow(time.Hour)
		w := &trial{Fixture: f, change: c, Assertions: require.New(f), ids: c.traits&sentOnce == 0}
		w.producers = map[*stele.Node]*stele.Producer{}
		w.schedulers = map[*stele.Node]*schedule.Scheduler{}
		defer w.explainFailure()

		// This also creates the hidden topics, so that the member that joins next leads none of them.
		w.caller = f.Current()
		if c.traits&membersOnly == 0 {
			w.begin("no-fault")
			w.check(w.do(w, f.Ctx, w.caller))
		}

		w.tryOn("member", f.Node(f.Add()), member)
		if c.traits&membersOnly == 0 {
			w.tryOn("client", f.Connect(func(cfg *stele.ClientConfig) {
				client.Transport = cfg.Transport
				cfg.Transport = client
			}), client)
		}
	}, configure)
}

// explainFailure must be deferred.
func (w *trial) explainFailure() {
	if r := recover(); r != nil { // from must
		w.TB.Error(r)
	}
	if w.Failed() {
		w.Log("in trial", w.name)
	}
}

func (w *trial) tryOn(kind string, caller *stele.Node, link *faultyLink) {
	w.caller = caller
	w.link = link
	link.caught = make(chan caughtRequest, 1)

	atEachRequest := func(fault string, try func(caughtRequest, *call)) {
		for nth := 1; nth <= maxRequests; nth++ {
			w.begin(fmt.Sprint(kind, "-", fault, "-", nth))
			if !w.catch(nth, try) {
				w.Greater(nth, 1, "the call sent no request")
				return
			}
		}
	}

	atEachRequest("lost", w.loseResponse)
	atEachRequest("late", w.delayRequest)
	if w.ids && w.traits&revised != 0 {
		atEachRequest("abandoned", w.abandonRequest)
	}
	if w.traits&local == 0 {
		w.name = kind + "-stale"
		w.lagBehind()
	}
}

// begin prepares a trial.
func (w *trial) begin(name string) {
	w.name = name
	w.createTopic()
	w.prepare("-1")
	must(w.caller.ListTopics(w.Ctx))
}

func (w *trial) createTopic() {
	w.Create(w.name, w.topic)
	if w.Leader(w.name, 0) == faultyMember {
		w.Until("another member leads", func() bool { return w.Current().TransferLeadership(w.Ctx, w.partition(), w.follower()) == nil })
	}
}

func (w *trial) prepare(suffix string) {
	w.key = w.name + suffix
	if w.setup != nil {
		w.setup(w)
	}
}

// A call is the change in progress.
type call struct {
	cancel func()
	result chan error
}

// catch starts the change, and passes its nth request to try. It reports whether there was one.
func (w *trial) catch(nth int, try func(caughtRequest, *call)) bool {
	ctx, cancel := context.WithTimeout(w.Ctx, time.Minute)
	defer cancel()
	c := &call{cancel, make(chan error, 1)}
	w.link.countdown.Store(int64(nth))
	go func() {
		defer func() {
			if r := recover(); r != nil { // from must
				c.result <- fmt.Errorf("%v", r)
			}
		}()
		c.result <- w.do(w, ctx, w.caller)
	}()

	select {
	case request := <-w.link.caught:
		defer request.fail()
		try(request, c)
		return true
	case err := <-c.result:
		if w.link.countdown.Swap(0) <= 0 { // a request in the background
			(<-w.link.caught).fail()
		}
		w.NoError(err)
		w.check(err)
		return false
	}
}

func (w *trial) inEffect() bool {
	time.Sleep(lag) // for deliveries
	return w.done(w)
}

func (w *trial) reverse() {
	w.undo(w)
	w.False(w.inEffect(), "the opposite change")
}

// checkOutcome requires success. If doubtful is set, the outcome may also be unknown.
func (w *trial) checkOutcome(err error, doubtful bool) {
	if !doubtful || !errors.Is(err, stele.ErrOutcomeUnknown) {
		w.NoError(err)
	}
}

func (w *trial) check(err error) {
	w.checkOutcome(err, !w.ids)
	w.True(err != nil || w.inEffect(), "the call succeeded, but is not in effect exactly once")
}

// loseResponse makes the opposite change before the caller learns that its connection broke.
func (w *trial) loseResponse(request caughtRequest, c *call) {
	request.deliver()
	if w.undo == nil || !w.inEffect() {
		request.fail()
		w.check(<-c.result)
		return
	}

	w.reverse()
	request.fail()
	w.checkOutcome(<-c.result, !w.ids || w.traits&unprovable != 0)
	w.False(w.inEffect(), "a retry undid the opposite change")
}

// delayRequest delivers the request after the call has returned, and after the opposite change.
func (w *trial) delayRequest(request caughtRequest, c *call) {
	request.fail()
	err := <-c.result
	w.check(err)
	if err != nil {
		return // an unknown outcome allows either state
	}

	if w.undo != nil {
		w.reverse()
	}
	request.deliver()
	w.Equal(w.undo == nil, w.inEffect(), "a late request took effect")
}

// abandonRequest delivers the request after its caller has given up, and another has made and undone the change.
func (w *trial) abandonRequest(request caughtRequest, c *call) {
	c.cancel()
	request.fail()
	w.NotErrorIs(<-c.result, stele.ErrRefused)

	if !w.inEffect() {
		w.check(w.do(w, w.Ctx, w.Current()))
	}
	w.reverse()
	request.deliver()
	w.False(w.inEffect(), "a late request took effect")
}

// lagBehind makes the call on a node that has yet to learn that the topic was created again.
func (w *trial) lagBehind() {
	w.createTopic()
	must(w.caller.ListTopics(w.Ctx))
	known := must(w.caller.DescribeTopic(w.Ctx, w.name))

	w.link.lagging.Store(true)
	if w.traits&keepsTopic == 0 {
		w.deleteTopic()
		w.Create(w.name, w.topic)
	}
	w.prepare("-2")
	w.Equal(known, must(w.caller.Internals().Meta.Topic(w.name)), "the caller lags")
	time.AfterFunc(lag, func() { w.link.lagging.Store(false) })

	err := w.do(w, w.Within(time.Minute), w.caller)
	inFlight := errors.Is(err, stele.ErrOutcomeUnknown) && errors.Is(err, stele.ErrTopicDeleted) // to the old topic, when the news came
	if errors.Is(err, stele.ErrRetry) || inFlight {
		w.False(w.inEffect(), "%v", err)
		err = w.do(w, w.Within(time.Minute), w.caller)
	}
	w.NoError(err)
	time.Sleep(time.Second)
	w.check(err)
}

func TestATransformFollowsAnOutputTopicThatIsCreatedAgain(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 1, func(f *feature.Fixture) {
		link := &faultyLink{}
		n := f.Connect(func(cfg *stele.ClientConfig) {
			link.Transport = cfg.Transport
			cfg.Transport = link
		})
		f.Create("in", stele.TopicConfig{})
		old := f.Create("out", stele.TopicConfig{})

		var handled atomic.Int32
		forward := func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			defer handled.Add(1)
			return tx.Produce(ctx, "out", stele.Record{Value: r.Value})
		}
		ended := make(chan error, 1)
		go func() { ended <- n.Transform(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"in"}}, forward) }()
		awaitOutput := func(last string) {
			f.Until("the output ends in "+last, func() bool {
				if len(ended) > 0 {
					f.Fatal("Transform has ended:", <-ended)
				}
				return strings.HasSuffix(f.Text("out"), last)
			})
		}
		f.Write("in", 0, record("a"))
		awaitOutput("a")

		link.lagging.Store(true)
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "out"))
		f.Create("out", stele.TopicConfig{})
		f.Write("in", 0, feature.Words("b c")...)
		f.Until("there is output for the old topic", func() bool { return handled.Load() > 1 })
		require.Equal(f, old.Incarnation, must(n.Internals().Meta.Topic("out")).Incarnation, "the node lags")
		link.lagging.Store(false)

		f.Write("in", 0, record("d"))
		awaitOutput("d")
		require.Equal(f, "b c d", f.Text("out"))
	})
}

// Only a method with a context can reach another node.
func TestEveryMethodIsInTheTableOfChanges(t *testing.T) {
	var listed, methods []string
	for _, c := range slices.Concat(changes(), clusterChanges()) {
		listed = append(listed, strings.Fields(c.name)[0])
	}
	for _, names := range notCrossed {
		listed = append(listed, strings.Fields(names)...)
	}

	for name, typ := range map[string]reflect.Type{
		"Node":         reflect.TypeFor[*stele.Node](),
		"Decommission": reflect.TypeFor[*stele.Decommission](),
		"Producer":     reflect.TypeFor[*stele.Producer](),
		"Consumer":     reflect.TypeFor[*stele.Consumer](),
		"Queue":        reflect.TypeFor[*stele.Queue](),
		"Transactor":   reflect.TypeFor[*stele.Transactor](),
		"Tx":           reflect.TypeFor[*stele.Tx](),
		"Service":      reflect.TypeFor[*service.Service](),
		"Store":        reflect.TypeFor[*kv.Store](),
		"Set":          reflect.TypeFor[*lease.Set](),
		"Lease":        reflect.TypeFor[*lease.Lease](),
		"Scheduler":    reflect.TypeFor[*schedule.Scheduler](),
		"Replica":      reflect.TypeFor[*state.Replica[int]](),
		"Leader":       reflect.TypeFor[*state.Leader[int]](),
		"Archiver":     reflect.TypeFor[*archive.Archiver](),
		"typed.Topic":  reflect.TypeFor[typed.Topic[int]](),
		"typed.Store":  reflect.TypeFor[typed.Store[int]](),
	} {
		for m := range typ.Methods() {
			if m.Type.NumIn() > 1 && m.Type.In(1) == reflect.TypeFor[context.Context]() {
				methods = append(methods, name+"."+m.Name)
			}
		}
	}

	// Reflection does not list functions.
	takesNode := regexp.MustCompile(`(?m)^func ([A-Z]\w*)(\[.*\])?\(\s*\w+ context.Context,\s+\w+ \*stele.Node`)
	for _, file := range must(filepath.Glob("../../../topic/*/*.go")) {
		for _, match := range takesNode.FindAllStringSubmatch(string(must(os.ReadFile(file))), -1) {
			methods = append(methods, filepath.Base(filepath.Dir(file))+"."+match[1])
		}
	}

	for _, m := range methods {
		if !slices.Contains(listed, m) {
			t.Errorf("%s is new: add it to changes, or to notCrossed with a reason", m)
		}
	}
	require.Subset(t, methods, listed)
}
