package fanout_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/topic/topictest"
)

// arrives checks that the child's records change from before to after within a second of a time.
func (f *fixture) arrives(at time.Time, before, after []string) {
	f.Helper()
	time.Sleep(time.Until(at) - time.Second)
	require.Equal(f, before, f.values("child", 0))
	time.Sleep(2 * time.Second)
	require.Equal(f, after, f.values("child", 0))
}

func TestAttachLengthensTheDelayOfWaitingRecords(t *testing.T) {
	withCluster(t, 3, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.attach("child", 0)
		f.produce(0, "a")
		require.Equal(f, []string{"a"}, f.copied("child", 0))
		epoch := f.list("child")[0].Epoch

		f.attach("child", 5*time.Second)
		appended := time.Now()
		f.produce(0, "b")
		f.attach("child", 10*time.Second)

		f.arrives(appended.Add(10*time.Second), []string{"a"}, []string{"a", "b"})
		require.Equal(f, epoch, f.list("child")[0].Epoch)
		require.ErrorIs(f, f.write("child", 0, stele.Record{}), stele.ErrDelayedTopic)
	})
}

func TestARollbackStartsAndReleasesNothingEarly(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.attach("child", 20*time.Second)
		appended := time.Now()
		f.produce(0, "a")

		f.attach("child", time.Second)
		f.attach("child", 0)
		require.Equal(f, 20*time.Second, f.list("child")[0].Delay)
		f.arrives(appended.Add(20*time.Second), nil, []string{"a"})
	})
}

func TestSetDelayReleasesWaitingRecordsOnceAndInOrder(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, c *topictest.Cluster) {
		setDelay := func(d time.Duration) error { return f.node.SetDelay(f.ctx, "parent", "child", d) }
		require.ErrorIs(f, setDelay(time.Hour), stele.ErrNotAttached)
		f.attach("child", time.Hour)
		require.ErrorIs(f, f.node.SetDelay(f.ctx, "child", "parent", 0), stele.ErrNotAttached)
		require.ErrorAs(f, setDelay(-1), new(*stele.InvalidError))

		f.produce(0, "a", "b")
		time.Sleep(15 * time.Second)
		appended := time.Now()
		f.produce(0, "c")
		require.NoError(f, setDelay(10*time.Second))
		require.NoError(f, setDelay(10*time.Second))
		f.until(func() bool { return len(f.values("child", 0)) > 0 })

		c.Restart(0)
		f.node = c.Node(0)
		f.arrives(appended.Add(10*time.Second), []string{"a", "b"}, []string{"a", "b", "c"})

		require.NoError(f, setDelay(0))
		require.NoError(f, f.write("child", 0, stele.Record{}))
	})
}

func TestNodesThatAttachTogetherEndWithTheLongestDelay(t *testing.T) {
	withCluster(t, 3, stele.TopicConfig{}, func(f *fixture, c *topictest.Cluster) {
		for round := range 2 {
			var all errgroup.Group
			for i := range 3 {
				cfg := stele.AttachConfig{Delay: time.Duration(3*round+i+1) * time.Hour}
				all.Go(func() error { return c.Node(i).Attach(f.ctx, "parent", "child", cfg) })
			}
			require.NoError(f, all.Wait())
			require.Equal(f, time.Duration(3*round+3)*time.Hour, f.list("child")[0].Delay)
		}
	})
}

// The partition has seen a change of its attachments, and the metadata of its new leader has not.
func TestALeaderWithStaleMetadataReleasesNothingEarly(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, c *topictest.Cluster) {
		f.attach("child", 10*time.Second)
		appended := time.Now()
		f.produce(0, "a")
		epoch := f.list("child")[0].Epoch
		f.restartAsLeader(c, "parent", func(l ext.Appender) {
			f.ok(l.Propose(f.ctx, fanstate.Sync{Revision: epoch + 1, Children: []fanstate.Child{{Epoch: epoch}}}.Command()))
		})
		time.Sleep(15 * time.Second)
		require.Empty(f, f.values("child", 0))

		f.attach("child", 30*time.Second)
		f.arrives(appended.Add(30*time.Second), nil, []string{"a"})
	})
}

// unapplied returns the details of the problems settings_unapplied, once they have had the time to be listed.
func (f *fixture) unapplied() (details []string) {
	f.Allow(2 * time.Minute)
	f.ctx = f.Ctx
	time.Sleep(61 * time.Second)
	all, err := f.node.Problems(f.ctx)
	require.NoError(f, err)

	for _, p := range all {
		if p.Code == "settings_unapplied" {
			details = append(details, p.Detail)
		}
	}
	return details
}

func TestAShorterDelayThatIsNotAppliedIsAProblemUntilItEnds(t *testing.T) {
	for name, end := range map[string]func(*fixture){
		"SetDelay": func(f *fixture) { require.NoError(f, f.node.SetDelay(f.ctx, "parent", "child", time.Minute)) },
		"Detach":   func(f *fixture) { require.NoError(f, f.node.Detach(f.ctx, "parent", "child")) },
		"Attach":   func(f *fixture) { f.attach("child", time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
				f.attach("child", time.Hour)
				f.attach("child", time.Minute)
				details := f.unapplied()
				require.Len(f, details, 1)
				require.Contains(f, details[0], "`stele delay -topic parent -child child -delay 1m0s`")

				end(f)
				require.Empty(f, f.unapplied())
			})
		})
	}
}

func TestADelayThatIsAppliedIsNoProblem(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.attach("child", time.Minute)
		f.attach("child", time.Hour+time.Microsecond)
		require.Empty(f, f.unapplied())
	})
}
