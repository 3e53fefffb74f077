package lanes

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A leader drives a state and its index as a partition's leader does, with a log and a store in memory.
type leader struct {
	*testing.T
	state    queuestate.State
	q        *queuestate.Queue
	x        *Index
	log      []record.Record
	store    map[storage.Offset]queuestate.Task
	now      time.Duration
	followed uint64
}

func newLeader(t *testing.T, flow queuestate.Flow) *leader {
	l := &leader{T: t, store: map[storage.Offset]queuestate.Task{}}
	settings := queuestate.Settings{Name: "q", Visibility: 1000, Flow: flow}
	l.apply(queuestate.Op{Kind: queuestate.Create, Definitions: []queuestate.Definition{{Settings: settings}}})
	l.q = l.state.Queues[0]
	l.x = New(l.q)
	return l
}

func (l *leader) apply(ops ...queuestate.Op) []queuestate.OpResult {
	c := queuestate.Command{Format: queuestate.V6, Now: queuestate.Millis(l.now.Milliseconds()), Ops: ops}
	result, err := l.state.Apply(ext.Entry{Next: storage.Offset(len(l.log))}, c.Encode())
	require.NoError(l, err)
	return result.(queuestate.Result).Ops
}

func (l *leader) label(o storage.Offset) *Label {
	label := LabelOf(&l.q.Flow, o, &l.log[o], new(Label))
	return &label
}

func (l *leader) produce(tenant string, priority int, key string) {
	l.log = append(l.log, record.Record{Key: []byte(key), Headers: []record.Header{
		{Key: "t", Value: []byte(tenant)}, {Key: "p", Value: []byte(strconv.Itoa(priority))},
	}})
	l.x.Add(l.q, l.label(storage.Offset(len(l.log)-1)), l.now)
}

// commit applies operations on the queue, and settles the index.
func (l *leader) commit(ops ...queuestate.Op) []queuestate.OpResult {
	for i := range ops {
		ops[i].Queue = l.q.ID
	}
	results := l.apply(ops...)

	changes, complete := l.q.ChangesSince(l.followed)
	require.True(l, complete)
	l.followed = l.q.ChangeCount()
	l.x.Follow(l.q, changes, l.now)
	l.settle()
	return results
}

func (l *leader) settle() {
	if !l.x.Settle(l.q, l.now) {
		l.takeOver()
	}
	require.True(l, l.x.Configure(l.q, l.now))
}

// takeOver builds a new index.
func (l *leader) takeOver() {
	l.x = New(l.q)
	for _, o := range slices.Concat(l.q.InLog(), l.q.Returned()) {
		l.x.AddStarted(l.q, l.label(o), false, l.now)
	}
	for _, o := range slices.Sorted(maps.Keys(l.store)) {
		l.x.AddStarted(l.q, l.label(o), true, l.now)
	}
	for o := range storage.Offset(len(l.log)) {
		l.x.Add(l.q, l.label(o), l.now)
	}
}

func (l *leader) leaseOp(picked []queuestate.Candidate) queuestate.Op {
	op := queuestate.Op{Kind: queuestate.Lease, Token: l.state.Revision}
	for _, c := range picked {
		op.Items = append(op.Items, queuestate.Item{Offset: c.Offset})
	}
	slices.SortFunc(op.Items, func(a, b queuestate.Item) int { return int(a.Offset - b.Offset) })
	return op
}

func granted(op queuestate.Op, r queuestate.OpResult) (items []queuestate.Item) {
	for i, attempt := range r.Attempts {
		if attempt > 0 {
			items = append(items, queuestate.Item{Offset: op.Items[i].Offset, Lease: r.Token})
		}
	}
	return items
}

func (l *leader) lease(n int) []queuestate.Item {
	op := l.leaseOp(l.x.Pick(l.q, Request{Limit: n}, l.now))
	return granted(op, l.commit(op)[0])
}

func (l *leader) park() {
	var items []queuestate.Item
	for _, t := range l.q.Delayed(l.state.Now + 100) {
		items = append(items, queuestate.Item{Offset: t.Offset})
	}
	l.commit(queuestate.Op{Kind: queuestate.Park, Items: items})

	for _, t := range l.q.Parking() {
		t.Body = string(flat.Append(nil, &l.log[t.Offset]))
		l.store[t.Offset] = t
	}
	l.commit(queuestate.Op{Kind: queuestate.Parked, Items: items})
}

func (l *leader) resume() {
	tasks := slices.SortedFunc(maps.Values(l.store), func(a, b queuestate.Task) int { return a.Compare(b.Slot) })
	l.commit(queuestate.Op{Kind: queuestate.Resume, Shelf: l.q.Shelf.ID, Tasks: tasks})
	maps.DeleteFunc(l.store, func(_ storage.Offset, t queuestate.Task) bool { return t.Compare(l.q.Shelf.Cursor) <= 0 })
}

func (l *leader) unfinished(o storage.Offset) bool {
	place, _ := l.q.Place(o)
	_, stored := l.store[o]
	return place != queuestate.Outside || (stored && !l.q.HasTombstone(o))
}

// check compares the state and the index with what they promise.
func (l *leader) check() {
	running := map[string]uint32{}
	depths := map[string]int64{}
	busy := map[string]storage.Offset{}
	var all uint32
	startable := map[string]bool{}

	for o := range storage.Offset(len(l.log)) {
		if !l.unfinished(o) {
			continue
		}
		tenant := l.label(o).Tenant
		depths[tenant]++

		key := tenant + "/" + string(l.log[o].Key)
		earlier, behind := busy[key]
		if !behind && len(l.log[o].Key) > 0 {
			busy[key] = o
		}

		switch place, _ := l.q.Place(o); {
		case behind && place != queuestate.Undelivered:
			l.Fatalf("job %d has started before %d has finished", o, earlier)
		case place == queuestate.Running:
			running[tenant]++
			all++
		case !behind && (place == queuestate.Ready || place == queuestate.Undelivered):
			startable[tenant] = true
		}
	}

	flow := l.q.Flow
	due := false
	for tenant := range depths {
		if running[tenant] > flow.TenantConcurrency || all > flow.Concurrency {
			l.Fatalf("%v jobs are running", running)
		}
		allowed := running[tenant] < flow.TenantConcurrency && all < flow.Concurrency && !l.x.isPaused(tenant)
		due = due || (allowed && startable[tenant])
	}

	l.x.Sweep(l.q, l.now)
	if due && l.x.Available(l.q, nil, l.now) == 0 {
		l.Fatal("a job could start, and none is available")
	}
	for _, t := range l.x.Tenants([]string{"0", "1", "2"}, 0).List {
		if t.Depth != depths[t.Name] || t.Leased != int64(running[t.Name]) {
			l.Fatalf("%+v, want %d and %d", t, depths[t.Name], running[t.Name])
		}
	}
}

func TestOrderLimitsAndCountsHoldWhateverHappens(t *testing.T) {
	for seed := range longtest.Sizes[uint64](20, 60, 3000) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			l := newLeader(t, queuestate.Flow{TenantHeader: "t", PriorityHeader: "p", OrderByKey: true, Concurrency: 7, TenantConcurrency: 3})
			tenant := func() string { return strconv.Itoa(random.IntN(3)) }

			var held []queuestate.Item // some are stale
			some := func() (items []queuestate.Item) {
				for range min(len(held), 1+random.IntN(3)) {
					i := len(held) - 1 - random.IntN(min(len(held), 8))
					if items = append(items, held[i]); random.IntN(5) > 0 {
						held = slices.Delete(held, i, i+1)
					}
				}
				return items
			}

			for range 300 {
				l.now += time.Duration(random.IntN(100)) * time.Millisecond

				switch n := random.IntN(100); {
				case n < 25:
					for range 3 {
						l.produce(tenant(), 1+random.IntN(5), []string{"", "a", "b", "c"}[random.IntN(4)])
					}
				case n < 70:
					held = append(held, l.exchange(random, some(), some())...)
				case n < 78:
					l.commit(queuestate.Op{Kind: queuestate.Nack, Items: some(), Wait: queuestate.Millis(random.IntN(3) * 500)})
				case n < 81:
					l.commit(queuestate.Op{Kind: queuestate.Extend, Items: some(), Wait: 1000})
				case n < 85:
					l.park()
				case n < 89:
					l.resume()
				case n < 92:
					l.commit(l.cancelOp(storage.Offset(random.IntN(len(l.log) + 1))))
				case n < 93:
					l.cancelTenant(tenant(), storage.Offset(len(l.log)-random.IntN(5)))
				case n < 96:
					l.commit(queuestate.Op{Kind: queuestate.PauseTenant + queuestate.Kind(min(random.IntN(3), 1)), Cause: tenant()})
				case n < 97:
					l.commit(queuestate.Op{Kind: queuestate.Defer, Items: l.x.Surplus(l.q, true, l.now)})
				default:
					l.takeOver()
				}
				l.check()
			}

			l.drain()
			require.EqualValues(t, len(l.log), l.q.Acked+l.q.Canceled)
			require.Zero(t, l.x.Bytes())
		})
	}
}

func (l *leader) cancelTenant(name string, below storage.Offset) {
	var want []storage.Offset
	for o := range storage.Offset(len(l.log)) {
		if l.unfinished(o) && (o >= below || l.label(o).Tenant != name) {
			want = append(want, o)
		}
	}

	l.commit(queuestate.Op{Kind: queuestate.CancelSet, Token: l.state.Revision, Sets: l.x.JobsOf(name, below, 1000)})
	for o := range storage.Offset(len(l.log)) {
		require.Equal(l, slices.Contains(want, o), l.unfinished(o), "job %d", o)
	}
}

func (l *leader) cancelOp(o storage.Offset) queuestate.Op {
	return queuestate.Op{
		Kind:  queuestate.Cancel,
		Items: []queuestate.Item{{Offset: o}},
		Wait:  l.store[o].Due,
		Token: queuestate.Token{Sequence: l.q.Shelf.ID},
	}
}

// exchange acknowledges and leases in one command, which may fail, be cut short, or begin with a surprise.
func (l *leader) exchange(random *rand.Rand, acks, others []queuestate.Item) []queuestate.Item {
	l.x.Assume(l.q, acks, l.now)
	picked := l.x.Pick(l.q, Request{Limit: 1 + random.IntN(4), Ahead: random.IntN(2)}, l.now)
	ops := []queuestate.Op{{Kind: queuestate.Ack, Items: others}, {Kind: queuestate.Ack, Items: acks}, l.leaseOp(picked)}

	switch random.IntN(12) {
	case 0:
		l.settle()
		return nil
	case 1:
		ops[2] = l.leaseOp(picked[:len(picked)/2])
	case 2:
		ops[0] = queuestate.Op{Kind: queuestate.Nack, Items: acks}
	case 3:
		ops[0] = l.cancelOp(storage.Offset(random.IntN(len(l.log) + 1)))
	}
	return granted(ops[2], l.commit(ops...)[2])
}

func (l *leader) drain() {
	for _, name := range slices.Clone(l.q.PausedTenants()) {
		l.commit(queuestate.Op{Kind: queuestate.ResumeTenant, Cause: name})
	}
	l.now += time.Hour
	l.resume()

	for items := l.lease(10); len(items) > 0; items = l.lease(10) {
		l.commit(queuestate.Op{Kind: queuestate.Ack, Items: items})
	}
}

func TestAJobThatDoesNotFitKeepsItsTurnAndItsShareOfTheRate(t *testing.T) {
	l := newLeader(t, queuestate.Flow{TenantHeader: "t", Rate: 40})
	for i := range 20 {
		l.produce(strconv.Itoa(i/10), 3, "")
	}

	var order []storage.Offset
	for range 6 {
		op := l.leaseOp(l.x.Pick(l.q, Request{Limit: 4}, l.now)[:1])
		order = append(order, granted(op, l.commit(op)[0])[0].Offset)
	}
	require.Equal(t, []storage.Offset{0, 10, 1, 11, 2, 12}, order)
	require.Len(t, l.lease(20), 11-6, "the rest of the burst")
}

func TestLabels(t *testing.T) {
	label := func(tenant, priority string) Label {
		r := record.Record{Headers: []record.Header{{Key: "t", Value: []byte(tenant)}, {Key: "p", Value: []byte(priority)}}}
		return LabelOf(&queuestate.Flow{TenantHeader: "t", PriorityHeader: "p"}, 0, &r, new(Label))
	}

	for text, want := range map[string]Label{
		"1": {priority: 1}, " 5\r": {priority: 5}, "02": {priority: 2}, "": {},
		"0": {InvalidPriority: true}, "6": {InvalidPriority: true}, "high": {InvalidPriority: true}, "257": {InvalidPriority: true},
	} {
		require.Equal(t, want, label("", text), "%q", text)
	}

	long := string(make([]byte, 200))
	a, b := label(long+"a", "").Tenant, label(long+"b", "").Tenant
	require.NotEqual(t, a, b)
	require.Len(t, a, queuestate.MaxTenant)
	require.Equal(t, a, TenantName(a), "a listed name can be passed back")
}
