//go:build integration

package drills

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/kafka"
	"github.com/stelelog/stele/topic/mirror"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/typed"
)

var applicationDrills = []drill{{
	code: "record_failing", subject: stele.ProblemSubject{Group: "g", Topic: "t", HasRecord: true}, detail: "decode",
	cause: func(t *testing.T) (*stele.Node, func()) { // a blank line in a topic of JSON
		f := feature.Start(t, 1)
		f.Create("t", stele.TopicConfig{})
		f.Write("t", 0, stele.Record{Value: []byte{}})
		handle := typed.JSON[int]("t", nil).Consumer(func(context.Context, int) error { return nil })
		runWorkers(t, f.Node(0), func(s *service.Service) { s.Consume(stele.ConsumerConfig{Group: "g", Topics: []string{"t"}}, handle) })
		return f.Node(0), func() { require.NoError(t, f.Node(0).SeekGroup(f.Ctx, "g", "t", topic.FromEnd(), 0)) }
	},
}, {
	code: "worker_failing", subject: stele.ProblemSubject{Node: "node-0", Worker: "queue t/q", Topic: "t", Queue: "q"},
	cause: func(t *testing.T) (*stele.Node, func()) { // the queue of a running worker is deleted
		node := startWithRecords(t).Node(0)
		createWorkQueue(t, node, "q")
		runWorkers(t, node, func(s *service.Service) { s.Work("t", "q", 1, finishJob) })
		time.Sleep(5 * time.Second)
		require.NoError(t, node.DeleteQueue(t.Context(), "t", "q"))
		return node, func() { createWorkQueue(t, node, "q") }
	},
}, {
	code: "setup_waiting", subject: stele.ProblemSubject{Node: "node-0"}, detail: "version",
	cause: func(t *testing.T) (*stele.Node, func()) { // the application needs a feature that one node lacks
		upgraded := false
		c := startSimulated(t, 3, func(cfg *stele.Config) {
			if cfg.Name == "node-1" && !upgraded {
				cfg.MaxVersion = since.MirrorStreams - 1
			}
		})
		node, started := c.Node(0), make(chan error, 1)
		go func() {
			s, err := service.Start(t.Context(), node, service.Config{Wait: true}, func(ctx context.Context, s *service.Service) error {
				if _, err := s.Node.EnsureTopic(ctx, "t", stele.TopicConfig{}); err != nil {
					return err
				}
				return feature.ErrOf(mirror.Sources(ctx, s.Node, "t"))
			})
			if err == nil {
				err = s.Stop(t.Context())
			}
			started <- err
		}()
		return node, func() {
			c.Close(1)
			upgraded = true
			c.Start(1)
			require.NoError(t, <-started)
		}
	},
}, {
	code: "setup_slow", subject: stele.ProblemSubject{Node: "node-0"}, detail: "setup function",
	cause: func(t *testing.T) (*stele.Node, func()) { // setup waits for a database that is down
		node := feature.Start(t, 1).Node(0)
		repaired := make(chan struct{})
		started := make(chan error, 1)
		go func() {
			s, err := service.Start(t.Context(), node, service.Config{}, func(context.Context, *service.Service) error {
				<-repaired
				return nil
			})
			if err == nil {
				err = s.Stop(t.Context())
			}
			started <- err
		}()

		return node, func() {
			close(repaired)
			require.NoError(t, <-started)
		}
	},
}, {
	code: "settings_unapplied", subject: stele.ProblemSubject{Node: "node-0", Topic: "t"}, detail: `Retention.Age is "0s" and declared as "1h0m0s"`,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f, retention := feature.Start(t, 1), stele.Retention{Age: time.Hour}
		f.OK(f.Node(0).EnsureTopic(f.Ctx, "t", stele.TopicConfig{}))
		f.OK(f.Node(0).EnsureTopic(f.Ctx, "t", stele.TopicConfig{Retention: retention}))
		return f.Node(0), func() { f.OK(f.Node(0).SetRetention(f.Ctx, "t", retention)) }
	},
}, {
	code: "settings_unapplied", subject: stele.ProblemSubject{Node: "client-0", Topic: "t", Queue: "q"}, detail: "queue q: Timeout",
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := startWithRecords(t)
		createWorkQueue(t, c.Node(0), "q")
		client := c.Connect()
		declare := func(cfg stele.QueueConfig) {
			require.NoError(t, feature.ErrOf(client.EnsureQueue(t.Context(), "t", "q", cfg)))
		}
		declare(stele.QueueConfig{Timeout: time.Minute})
		return c.Node(0), func() { declare(stele.QueueConfig{}) }
	},
}, {
	code: "recurrence_unknown", subject: stele.ProblemSubject{Node: "node-0", Topic: "_stele.schedule.s"}, detail: "Drill",
	cause: func(t *testing.T) (*stele.Node, func()) {
		require.NoError(t, os.Mkdir(zones, 0o700))
		t.Cleanup(func() { require.NoError(t, os.RemoveAll(zones)) })
		zone := filepath.Join(zones, "Drill")
		install := func() { require.NoError(t, os.WriteFile(zone, []byte(zoneFile), 0o600)) }
		install()
		f := feature.Start(t, 1)
		f.Create("t", stele.TopicConfig{})
		scheduler, err := schedule.Open(f.Ctx, f.Connect(), "s", schedule.Config{})
		require.NoError(t, err)
		require.NoError(t, scheduler.Add(f.Ctx, schedule.Item{ID: "a", Topic: "t", Repeat: "CRON_TZ=Drill * * * * *"}))
		require.NoError(t, os.Remove(zone))
		return f.Node(0), install
	},
	longer: time.Minute, // until its first occurrence
}, {
	code: "kafka_crowded", subject: stele.ProblemSubject{Node: "node-0"}, detail: "the limit is 1", lingers: 10 * time.Minute,
	cause: func(t *testing.T) (*stele.Node, func()) {
		var network pipenet.Network
		f, listener, served := feature.Start(t, 1), network.Listen("kafka:1"), make(chan error)
		go func() {
			served <- kafka.Serve(t.Context(), f.Node(0), listener, kafka.Config{Advertise: "kafka:1", MaxConnections: 1})
		}()
		t.Cleanup(func() { require.NoError(t, <-served) })
		var leaked []net.Conn
		for range 2 {
			c, err := network.Dial(f.Ctx, "tcp", "kafka:1")
			require.NoError(t, err)
			leaked = append(leaked, c)
		}
		return f.Node(0), func() {
			for _, c := range leaked {
				require.NoError(t, c.Close())
			}
		}
	},
}}

// zones is a time zone database that a drill can change. Package time reads the variable only once.
var zones = filepath.Join(os.TempDir(), fmt.Sprint("stele-drill-zones-", os.Getpid()))

func init() { _ = os.Setenv("ZONEINFO", zones) } // without it the drill fails

// zoneFile is a zone with the offset 0, in the format TZif.
var zoneFile = "TZif" + string(make([]byte, 16+4*4)) + "\x00\x00\x00\x01" + "\x00\x00\x00\x04" + string(make([]byte, 6)) + "UTC\x00"

func TestAnOperatorsSettingIsNoProblem(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f, declared := feature.Start(t, 1), stele.TopicConfig{Partitions: 1, Retention: stele.Retention{Age: time.Hour}}
		f.OK(f.Node(0).EnsureTopic(f.Ctx, "t", declared))
		f.OK(f.Node(0).SetRetention(f.Ctx, "t", stele.Retention{Age: 2 * time.Hour}))
		f.OK(f.Node(0).AddPartitions(f.Ctx, "t", 2))
		declared.DeduplicationWindow = time.Hour // the program may change this itself
		f.OK(f.Node(0).EnsureTopic(f.Ctx, "t", declared))
		virtual.Sleep(2 * time.Minute)
		all, err := f.Node(0).Problems(f.Ctx)
		require.NoError(t, err)
		require.Empty(t, all)
	})
}
