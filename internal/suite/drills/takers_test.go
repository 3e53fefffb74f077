//go:build integration

package drills

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/state"
)

// A behavior is what a taker does with its work.
type behavior string

const (
	fails       behavior = "fails at once"
	failsSlowly behavior = "fails slowly"
	hangs       behavior = "hangs"
	timesOut    behavior = "times out"
	panics      behavior = "panics"
	kills       behavior = "kills its process"
	absent      behavior = "is absent"
	denied      behavior = "is denied"

	slow      behavior = "is slow"
	snoozes   behavior = "snoozes"
	paused    behavior = "is paused"
	flaky     behavior = "fails once in five"
	slowFlaky behavior = "is slow and fails once in five"
	deployed  behavior = "is deployed"
)

var errPassword = errors.New("wrong password")

// A stage is a cluster with one sort of taker, and a topic "t" that gets a record each minute.
type stage struct {
	*feature.Fixture
	taker    taker
	behavior behavior
	onClient bool

	processes        []*process
	broken           context.Context // ends when the cause is removed
	repair           context.CancelFunc
	denying          atomic.Bool
	calls, successes atomic.Int64
	written          time.Time // the last record
}

// A process runs the taker on one node.
type process struct {
	*stage
	index   int
	node    *stele.Node
	service *service.Service // nil while it is absent
	dying   atomic.Bool
}

func startStage(t *testing.T, k taker, b behavior, onClient bool) *stage {
	s := &stage{taker: k, behavior: b, onClient: onClient}
	s.broken, s.repair = context.WithCancel(t.Context())
	nodes := 1
	if b == kills && !onClient {
		nodes = 3
	}
	for i := range nodes {
		s.processes = append(s.processes, &process{stage: s, index: i})
	}

	s.Fixture = feature.Start(t, nodes, func(cfg *stele.Config) {
		cfg.Tick = 500 * time.Millisecond
		cfg.ElectionTicks = 4
		cfg.Authorize = func(context.Context, auth.Access) bool { return !s.denying.Load() }
		if !onClient {
			cfg.Events = s.events()
		}
	})
	s.Allow(24 * time.Hour)
	s.createTopics()

	for _, p := range s.processes {
		p.open()
		p.start()
		t.Cleanup(p.stop)
	}
	time.Sleep(10 * time.Second)

	s.denying.Store(b == denied)
	if b == absent && k.needs != "" {
		require.NoError(t, s.Node(0).DeleteTopic(s.Ctx, k.needs, stele.WithGrace(time.Hour)))
	} else if b == absent {
		s.processes[0].stop()
	}
	return s
}

func (s *stage) createTopics() {
	cfg := stele.TopicConfig{Partitions: 2}
	if s.behavior == absent {
		cfg.Retention.Age = time.Minute
	}
	s.Create("t", cfg)
	s.Create("out", stele.TopicConfig{Partitions: 1})
}

func (s *stage) events() (e stele.Events) {
	if s.taker.name == "event callback" {
		e.TopicDeleted = func(stele.Topic) { _ = s.processes[0].handle(context.Background()) }
	}
	return e
}

// step does what is due of the environment's work, and returns the node to ask for problems.
func (s *stage) step() *stele.Node {
	if time.Since(s.written) >= time.Minute {
		s.written = time.Now()
		s.Write("t", uint32(s.written.Minute()%2), feature.Words("a")...)
		if s.behavior == deployed {
			s.processes[0].stop()
			s.processes[0].start()
		}
	}

	for _, p := range s.processes {
		if p.dying.Load() {
			p.crash()
		}
	}
	return s.Node(0)
}

// followAdvice removes the cause, and does what else the advice of a code says.
func (s *stage) followAdvice(code string) {
	s.repair()
	s.denying.Store(false)

	if s.behavior == kills && !s.onClient { // the fix is deployed with a clean restart, as node_crashing advises
		for _, p := range s.processes {
			s.Stop(p.index)
			p.crash()
		}
	}

	p := s.processes[0]
	if s.behavior == absent && s.taker.needs != "" {
		s.runPrinted(code, "undelete")
	}

	// A deletion stops a machine for good. After the undeletion, handle_stale asks for the restart.
	if code == "machine_stopped" || (s.behavior == absent && s.taker.name == "state machine") {
		p.stop()
	}
	if p.service == nil {
		p.start()
	}
}

func (p *process) open() {
	if p.onClient {
		p.node = p.Connect(func(cfg *stele.ClientConfig) { cfg.Events = p.events() })
	} else {
		p.node = p.Node(p.index)
	}
}

func (p *process) start() {
	cfg := service.Config{Wait: true, Drain: time.Millisecond}
	var err error
	p.service, err = service.Start(p.Ctx, p.node, cfg, func(_ context.Context, s *service.Service) error {
		return p.taker.setup(p, s)
	})
	require.NoError(p, err)
}

func (p *process) stop() {
	if p.service != nil {
		_ = p.service.Stop(context.Background()) // its node may be dead
		p.service = nil
	}
}

func (p *process) crash() {
	if p.onClient {
		p.node.Abort()
	} else {
		p.Restart(p.index)
	}
	p.stop()
	p.dying.Store(false)

	time.Sleep(10 * time.Second)
	p.open()
	p.start()
}

// handle is one attempt.
func (p *process) handle(ctx context.Context) error {
	if p.broken.Err() == nil {
		if err := p.misbehave(ctx); err != nil {
			return err
		}
	}
	p.successes.Add(1)
	return nil
}

func (p *process) misbehave(ctx context.Context) error {
	call := p.calls.Add(1)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.broken, cancel)()

	switch p.behavior {
	case fails:
		return errPassword
	case failsSlowly:
		testcluster.SleepIn(ctx, 31*time.Second)
		return errPassword
	case hangs:
		<-p.broken.Done()
	case timesOut, kills:
		p.dying.Store(p.behavior == kills)
		<-ctx.Done()
		return ctx.Err()
	case panics:
		panic(errPassword)
	case snoozes:
		return queue.Snooze(20 * time.Second)
	case slow:
		testcluster.SleepIn(ctx, p.taker.slow)
	case flaky, slowFlaky:
		if p.behavior == slowFlaky {
			testcluster.SleepIn(ctx, 2*time.Minute)
		}
		if call%5 == 1 {
			return errPassword
		}
	}
	return nil
}

// eachMinute makes calls and ignores their errors, as a web server does that passes them to its users.
func eachMinute(s *service.Service, call func(context.Context)) {
	s.Go("caller", func(ctx context.Context) error {
		for testcluster.SleepIn(ctx, time.Minute) {
			call(ctx)
		}
		return nil
	})
}

func (p *process) count(err error) {
	if err == nil {
		p.successes.Add(1)
	}
}

func (p *process) takeJobs(s *service.Service) error {
	q, err := s.Node.EnsureQueue(p.Ctx, "t", "q", stele.QueueConfig{})
	if err == nil && p.behavior == paused {
		err = q.Pause(p.Ctx)
	}
	s.Work("t", "q", 2, func(ctx context.Context, _ stele.QueueMessage) error { return p.handle(ctx) })
	return err
}

func consumeWith(deadLetter string) func(*process, *service.Service) error {
	return func(p *process, s *service.Service) error {
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"t"}, DeadLetter: deadLetter, SkipRemoved: true}
		if p.behavior == timesOut && deadLetter != "" {
			cfg.ProcessTimeout = 5 * time.Second
		} else if p.behavior == timesOut {
			cfg.ProcessTimeout = 4 * time.Minute // too long for worker_failing
		}
		s.Consume(cfg, func(ctx context.Context, _ stele.ConsumerRecord) error { return p.handle(ctx) })
		return nil
	}
}

func (p *process) poll(s *service.Service) error {
	s.Go("poller", func(ctx context.Context) error {
		c, err := s.Node.NewConsumer(ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"t"}, AutoCommit: true, SkipRemoved: true})
		if err != nil {
			return err
		}
		defer c.Close(ctx)

		if p.behavior == paused {
			err = c.Pause()
		}
		for err == nil {
			if _, err = c.Poll(ctx); err == nil {
				err = p.handle(ctx)
			}
		}
		return err
	})
	return nil
}

func (p *process) loop(s *service.Service) error {
	s.Go("loop", func(ctx context.Context) (err error) {
		for ok := true; ok; ok = err == nil && testcluster.SleepIn(ctx, time.Minute) {
			attempt, cancel := context.WithTimeout(ctx, 130*time.Second)
			if err = p.handle(attempt); err == nil && p.behavior == denied {
				_, err = s.Node.Offsets(attempt, "t")
			}
			cancel()
		}
		return err
	})
	return nil
}

// A stagedMachine applies each command with its process's behavior.
type stagedMachine struct {
	machine
	p *process
}

func (m *stagedMachine) Apply(state.Entry) (none struct{}, _ error) {
	err := m.p.handle(context.Background())
	if err != nil && m.p.behavior != flaky { // that only rejects the command
		err = state.Fail(err)
	}
	return none, err
}

func (p *process) apply(s *service.Service) error {
	r, err := state.Open(p.Ctx, s.Node, "m", &stagedMachine{p: p}, state.Config{})
	if err != nil {
		return err
	}

	eachMinute(s, func(ctx context.Context) { _, _ = r.Propose(ctx, []byte("a")) })
	s.Go("closer", func(ctx context.Context) error {
		<-ctx.Done()
		return r.Close(context.WithoutCancel(ctx))
	})
	return nil
}

func (p *process) produce(s *service.Service) error {
	producer, err := s.Producer()
	eachMinute(s, func(ctx context.Context) { p.count(feature.ErrOf(producer.Produce(ctx, "out", stele.Record{}))) })
	return err
}

func (p *process) transact(s *service.Service) error {
	t, err := s.Node.NewTransactor(p.Ctx, stele.TransactorConfig{})
	eachMinute(s, func(ctx context.Context) {
		tx := t.Begin()
		defer tx.Abort()
		if tx.Produce(ctx, "out", stele.Record{}) == nil {
			p.count(tx.Commit(ctx))
		}
	})
	return err
}

func (p *process) put(s *service.Service) error {
	keys, err := kv.Open(p.Ctx, s.Node, "keys", kv.Config{})
	eachMinute(s, func(ctx context.Context) { p.count(feature.ErrOf(keys.Put(ctx, "a", nil))) })
	return err
}

func (p *process) deliver(s *service.Service) error {
	var delivered stele.Offset
	eachMinute(s, func(ctx context.Context) {
		if ranges, err := s.Node.Offsets(ctx, "out"); err == nil && ranges[0].End > delivered {
			delivered = ranges[0].End
			p.successes.Add(1)
		}
	})

	scheduler, err := schedule.Open(p.Ctx, s.Node, "s", schedule.Config{})
	if err != nil {
		return err
	}
	return scheduler.Add(p.Ctx, schedule.Item{ID: "a", Topic: "out", Repeat: "@every 1m"})
}

func (p *process) produceAsync(s *service.Service) error {
	producer, err := s.Producer()
	eachMinute(s, func(ctx context.Context) {
		producer.ProduceAsync(ctx, "out", stele.Record{}, func(stele.Position, error) { _ = p.handle(ctx) })
	})
	return err
}

func (p *process) causeEvents(s *service.Service) error {
	last := "out"
	eachMinute(s, func(ctx context.Context) {
		_ = s.Node.DeleteTopic(ctx, last)
		last = fmt.Sprint("at-", time.Now().Unix())
		_, _ = s.Node.CreateTopic(ctx, last, stele.TopicConfig{Partitions: 1})
	})
	return nil
}
