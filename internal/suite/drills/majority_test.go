//go:build integration

package drills

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

// The disks of these nodes end with their processes, so the recovery works on copies, at other addresses.
func TestAFleetRecoversFromTheLossOfAMajority(t *testing.T) {
	for code, size := range map[string]int{"no_ready_node": 3, "partitions_offline": 5} {
		t.Run(code, func(t *testing.T) {
			longtest.SkipSlow(t)
			if size > 3 {
				longtest.Skip(t)
			}
			virtual.Test(t, func(t *testing.T) { loseMajority(t, code, size) })
		})
	}
}

func loseMajority(t *testing.T, code string, size int) {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()

	f := &disposableFleet{T: t, ctx: ctx, machines: map[string]disposableMachine{}}
	f.launch(size)
	_, err := f.first().Bootstrap(ctx, stele.BootstrapOptions{Expect: size})
	require.NoError(t, err)
	f.waitInSync()
	f.write("before")

	// Two replicas of a partition vanish, and the orchestrator replaces their machines.
	orders, err := f.first().DescribeTopic(ctx, "orders")
	require.NoError(t, err)
	replicas := orders.Partitions[0].Replicas
	for _, m := range f.first().Members() {
		if m.Node == replicas[0].Node || m.Node == replicas[1].Node {
			f.terminate(m.Name)
		}
	}
	f.launch(2)
	virtual.Sleep(2 * time.Minute)

	all := f.problems()
	i := slices.IndexFunc(all, func(p stele.Problem) bool { return p.Code == code })
	require.NotEqual(t, -1, i, "%+v", all)
	require.Contains(t, all[i].Advice, problem.MajorityLost)

	rescued := f.recoverCopies()
	f.launch(size + len(rescued) - len(f.machines))
	f.waitInSync()
	require.NoError(t, f.first().EndHold(ctx, 1))
	for _, name := range rescued {
		require.NoError(t, f.machines[name].node.WaitToStop(ctx))
		f.terminate(name)
	}

	f.write("after")
	f.requireWritten("before", "after")
	virtual.Until(2*time.Minute, 5*time.Second, func() bool { return len(f.problems()) == 0 })
	require.Empty(t, f.problems())
}

// A disposableFleet is a set of machines that discover each other.
type disposableFleet struct {
	*testing.T
	registry
	ctx      context.Context
	machines map[string]disposableMachine
	listed   []string
}

type disposableMachine struct {
	node *stele.Node
	disk *simfs.FS
}

func (f *disposableFleet) names() []string { return slices.Sorted(maps.Keys(f.machines)) }

// first returns the oldest node.
func (f *disposableFleet) first() *stele.Node { return f.machines[f.names()[0]].node }

func (f *disposableFleet) launch(n int) {
	for range n {
		f.start(fmt.Sprintf("m%02d", len(f.listed)), simfs.New(1))
	}
}

// start opens a node at a new address.
func (f *disposableFleet) start(name string, disk *simfs.FS) {
	addr := fmt.Sprintf("host-%d:1", len(f.listed))
	f.listed = append(f.listed, addr)
	f.list(f.listed...)

	cfg := f.config(name, disk)
	cfg.Disposable = true
	f.machines[name] = disposableMachine{f.openAt(f.T, addr, cfg), disk}
}

func (f *disposableFleet) terminate(name string) {
	f.machines[name].node.Abort()
	delete(f.machines, name)
}

func (f *disposableFleet) waitInSync() {
	for name, m := range f.machines {
		require.NoError(f, m.node.WaitInSync(f.ctx), name)
	}
}

func (f *disposableFleet) problems() []stele.Problem {
	all, err := f.first().Problems(f.ctx)
	require.NoError(f, err)
	return all
}

// recoverCopies replaces the running members with recovered copies of their directories, and returns their names.
func (f *disposableFleet) recoverCopies() (names []string) {
	copies := map[string]*simfs.FS{}
	for _, member := range f.first().Members() {
		if m, running := f.machines[member.Name]; running {
			names = append(names, member.Name)
			copies[member.Name] = m.disk.Image(simfs.Kill) // what a frozen process leaves
		}
	}

	var surveys []stele.Survey
	for _, name := range names {
		f.terminate(name)
		survey, err := stele.SurveyDir(f.config(name, copies[name]))
		require.NoError(f, err)
		surveys = append(surveys, survey)
	}
	plan, err := stele.PlanRecovery(surveys...)
	require.NoError(f, err)

	// A leader that had just lost its majority may have logged the admission of a node that still waits.
	for _, excluded := range plan.LeftBehind {
		if _, waits := f.machines[excluded.Name]; waits {
			f.terminate(excluded.Name)
		}
	}

	for _, name := range names {
		require.NoError(f, stele.ApplyRecovery(f.config(name, copies[name]), plan))
		f.start(name, copies[name])
	}
	return names
}

const fleetPartitions = 3

// write stores a text in each partition, and as a key.
func (f *disposableFleet) write(text string) {
	_, err := f.first().EnsureTopic(f.ctx, "orders", stele.TopicConfig{Partitions: fleetPartitions})
	require.NoError(f, err)
	producer, err := f.first().NewProducer(stele.ProducerConfig{})
	require.NoError(f, err)
	for p := range uint32(fleetPartitions) {
		_, err := producer.ProduceTo(f.ctx, "orders", p, stele.Record{Value: []byte(text)})
		require.NoError(f, err)
	}

	_, err = f.store().Put(f.ctx, text, nil)
	require.NoError(f, err)
	virtual.Sleep(time.Second) // until every replica has it
}

func (f *disposableFleet) store() *kv.Store {
	store, err := kv.Open(f.ctx, f.first(), "keys", kv.Config{})
	require.NoError(f, err)
	return store
}

func (f *disposableFleet) requireWritten(texts ...string) {
	reader, err := f.first().NewTopicReader(f.ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, StopAtEnd: true})
	require.NoError(f, err)
	defer reader.Close()

	counts := map[string]int{}
	for record, err := range reader.Records(f.ctx) {
		require.NoError(f, err)
		counts[string(record.Value)]++
	}
	for _, text := range texts {
		require.Equal(f, fleetPartitions, counts[text], text)
		_, err := f.store().Get(f.ctx, text)
		require.NoError(f, err)
	}
}
