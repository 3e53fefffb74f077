//go:build integration

package daemon

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

// newStore returns a store whose location is scheme + "://".
func newStore(scheme string) *bucket.Memory {
	store := new(bucket.Memory)
	archive.Register(scheme, func(context.Context, string) (archive.Store, error) { return store, nil })
	return store
}

func parseArchive(line string) (*Flags, error) {
	n, f := new(Flags), flag.NewFlagSet("", flag.ContinueOnError)
	finish := n.Archive.define(f)
	if err := f.Parse(strings.Fields(line)); err != nil {
		return nil, err
	}
	return n, finish()
}

// A deployment is a simulated cluster whose nodes run Prepare. Its fixture uses the first.
type deployment struct {
	*feature.Fixture
	sim       *testcluster.Cluster
	fleet     bool              // its nodes are disposable, and discover each other
	topic     stele.TopicConfig // of "t"
	started   bool
	daemons   []*Daemon
	stop      context.CancelFunc
	preparing sync.WaitGroup
}

// newDeployment returns a cluster with empty disks, whose clocks are ahead by an offset.
func newDeployment(t *testing.T, cluster string, nodes int, offset time.Duration) *deployment {
	d := &deployment{Fixture: feature.On(t, nil)}
	configure := func(c *stele.Config) {
		c.Cluster = cluster
		c.Tick = 400 * time.Millisecond // these clusters are mostly idle, so heartbeats would be most of the cost
		c.ElectionTicks = 4
		c.HeartbeatTicks = 1
		if d.fleet {
			c.InitialMembers = nil
			c.Join = d.addrs()
			c.Disposable = true
		}
	}
	d.sim = testcluster.New(testcluster.Options{Nodes: nodes, NoMetadataHashes: true, Config: configure})
	d.sim.T = t
	d.setClocks(offset)
	d.Allow(1000 * time.Hour)
	t.Cleanup(d.kill)
	return d
}

// withEmptyDisks kills a cluster "shop", which keeps its disks, and returns a new one at the same addresses.
func (d *deployment) withEmptyDisks(offset time.Duration) *deployment {
	d.kill()
	next := newDeployment(d.sim.T, "shop", d.sim.Size(), offset)
	next.sim.Net = d.sim.Net
	next.fleet = d.fleet
	next.topic = d.topic
	return next
}

func (d *deployment) setClocks(offset time.Duration) {
	for i := range d.sim.Size() {
		d.sim.SetClock(i, offset)
	}
}

func (d *deployment) addrs() (all []string) {
	for i := range d.sim.Size() {
		all = append(all, d.sim.Member(i).Addr)
	}
	return all
}

// connect returns a new client of the cluster "shop", which the caller must stop.
func (d *deployment) connect() *stele.Node {
	d.Helper()
	name := fmt.Sprint("client-", time.Now().UnixNano())
	client, err := stele.Connect(d.Within(time.Minute), stele.ClientConfig{
		Cluster:   "shop",
		Name:      name,
		Addrs:     d.addrs(),
		Transport: d.sim.Net.Transport(name + ":0"),
	})
	require.NoError(d, err)
	return client
}

// start starts all nodes with flags, and returns nil once they are ready, or why they refuse.
func (d *deployment) start(line string) *Unready {
	d.boot(line)
	if d.fleet && !d.started {
		d.OK(d.Current().Bootstrap(d.Within(time.Minute), stele.BootstrapOptions{Expect: d.sim.Size()}))
	}
	d.started = true
	return d.settle("restore_failed", "replaced")
}

// boot starts all nodes with flags.
func (d *deployment) boot(line string) {
	ctx, stop := context.WithCancel(d.Ctx)
	d.stop = stop
	for i := range d.sim.Size() {
		flags, err := parseArchive(line)
		require.NoError(d, err)
		d.sim.Start(i)
		daemon := &Daemon{Node: d.sim.Node(i), Log: zap.NewNop(), flags: flags}
		daemon.SetUnready(&Unready{Code: "starting"})
		daemon.holdIfEmpty()
		d.daemons = append(d.daemons, daemon)
		d.preparing.Go(func() { _ = daemon.Prepare(ctx, nil) }) // a failure leaves it unready
	}
	d.Use(d.sim.Node(0))
}

// settle returns nil once all nodes are ready. It returns their reason once all have one of some codes, or after two minutes.
func (d *deployment) settle(codes ...string) (why *Unready) {
	for range 1200 {
		ready, failed := 0, 0
		for _, daemon := range d.daemons {
			switch reason := daemon.unready.Load(); {
			case reason == nil:
				ready++
			case slices.Contains(codes, reason.Code):
				failed++
				fallthrough
			default:
				why = reason
			}
		}
		switch len(d.daemons) {
		case ready:
			return nil
		case failed:
			return why
		}
		time.Sleep(100 * time.Millisecond)
	}
	return why
}

// kill ends the processes, and keeps their disks.
func (d *deployment) kill() {
	for i := range d.daemons {
		d.sim.Kill(i)
		d.stop()
	}
	d.preparing.Wait()
	for _, daemon := range d.daemons {
		if a := daemon.archiver.Load(); a != nil {
			a.Close()
		}
	}
	d.daemons = nil
}

// text returns the words in the topic "t", which it declares as an application would.
func (d *deployment) text() string {
	d.Helper()
	d.OK(d.Current().EnsureTopic(d.Ctx, "t", d.topic))
	return d.Text("t")
}

// save adds a word to "t", and waits for its point.
func (d *deployment) save(word string) {
	d.Helper()
	d.text()
	d.Write("t", 0, feature.Words(word)...)
	require.NoError(d, archive.Sync(d.Within(3*time.Minute), d.Current()))
}

// problems returns the codes of the cluster's problems.
func (d *deployment) problems() (codes []string) {
	d.Helper()
	all, err := d.Current().Problems(d.Ctx)
	require.NoError(d, err)
	for _, p := range all {
		codes = append(codes, p.Code)
	}
	return codes
}

// deploy starts a new cluster "shop" of one node, which must get ready.
func deploy(t *testing.T, line string) *deployment {
	t.Helper()
	d := newDeployment(t, "shop", 1, 0)
	require.Nil(t, d.start(line), line)
	return d
}

// refusal returns the reason for which a new node does not get ready.
func refusal(t *testing.T, line string) string {
	t.Helper()
	d := newDeployment(t, "shop", 1, 0)
	defer d.kill()
	why := d.start(line)
	require.NotNil(t, why, line)
	return why.Reason
}

func TestRestoreFlags(t *testing.T) {
	for line, want := range map[string]RestoreFlags{
		"-archive own -restore-archive h@7":                        {store: archive.Dir("own"), own: true, query: archive.Query{History: "h", Number: 7}},
		"-archive own -restore-archive auto -restore-wait":         {store: archive.Dir("own"), own: true, auto: true, wait: true},
		"-archive own -restore-archive latest -restore-from other": {store: archive.Dir("other")},
		"-restore a,b -restore-replicas 1":                         {Files: []string{"a", "b"}, config: backup.RestoreConfig{Replicas: 1}},
	} {
		n, err := parseArchive(line)
		require.NoError(t, err)
		require.Equal(t, want, n.Archive.Restore)
	}
	for _, line := range []string{
		"-restore-archive latest", "-restore-from other", "-archive own -restore-archive soon", "-archive s3://bucket",
		"-archive own -restore-archive latest -restore file", "-archive own -restore-archive auto -restore file",
		"-restore-archive auto", "-archive own -restore-archive auto -restore-from other", "-restore file -restore-wait",
	} {
		_, err := parseArchive(line)
		require.ErrorAs(t, err, new(*cmdline.UsageError), line)
	}
}

var discardAdvice = regexp.MustCompile(`-restore-discard \S+`)

func TestRestoreFlagsLeftInPlaceRollNothingBack(t *testing.T) {
	file := filepath.Join(t.TempDir(), "full.bak")
	virtual.Test(t, func(t *testing.T) {
		for _, scheme := range []string{"other", "first", "second"} {
			newStore(scheme)
		}
		d := deploy(t, "-archive other://")
		d.save("old")
		var full bytes.Buffer
		d.OK(backup.Write(d.Ctx, d.Current(), &full, backup.Config{}))
		require.NoError(t, os.WriteFile(file, full.Bytes(), 0o600))
		d.kill()
		time.Sleep(time.Second)
		for _, c := range []struct{ own, restore string }{
			{"-archive first://", " -restore " + file},
			{"-archive second://", " -restore-from other:// -restore-archive latest"},
			{"-archive other://", " -restore-archive " + time.Now().UTC().Format(time.RFC3339Nano)},
		} {
			d = deploy(t, c.own+c.restore)
			d.save("new")
			d.kill()

			why := refusal(t, c.own+c.restore)
			require.Contains(t, why, "would roll back newer data")
			require.Contains(t, why, "-restore-archive latest")
			d = deploy(t, c.own+" -restore-archive latest")
			require.Equal(t, "old new", d.text())
			d.save("newer")
			d.kill()

			d = deploy(t, c.own+c.restore+" "+discardAdvice.FindString(refusal(t, c.own+c.restore)))
			d.save("again")
			time.Sleep(15 * time.Second)
			require.Empty(t, d.problems())
			d.kill()
			d = deploy(t, c.own+" -restore-archive auto")
			require.Equal(t, "old again", d.text(), "what was given up has been replaced")
			d.kill()
		}
	})
}

func TestStagingIsRefreshedEveryNight(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		newStore("production")
		newStore("staging")
		production := deploy(t, "-archive production://")
		for night := range 3 {
			production.save(fmt.Sprint(night))
			staging := deploy(t, "-archive staging:// -restore-from production:// -restore-archive latest")
			require.Equal(t, production.text(), staging.text())
			staging.save("test")
			time.Sleep(15 * time.Second)
			require.Empty(t, slices.Concat(staging.problems(), production.problems()))
			staging.kill()
		}
	})
}

func TestRestoreWithOtherReplicasAndRetention(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		newStore("production")
		d := newDeployment(t, "shop", 3, 0)
		require.Nil(t, d.start("-archive production://"))
		declared := stele.TopicConfig{Replicas: 2, Retention: stele.Retention{Age: time.Hour}}
		d.Create("t", declared)
		d.Write("t", 0, feature.Words("a")...)
		require.NoError(t, archive.Sync(d.Ctx, d.Current()))
		d.kill()
		time.Sleep(2 * time.Hour)

		const line = "-restore-from production:// -restore-archive latest"
		require.Contains(t, refusal(t, line), "-restore-replicas")
		for flags, want := range map[string]string{"": "", " -restore-no-retention": "a"} {
			d = deploy(t, line+" -restore-replicas 1"+flags)
			d.OK(d.Current().EnsureTopic(d.Ctx, "t", declared))
			time.Sleep(30 * time.Second)
			require.Equal(t, want, d.Text("t"))
			d.kill()
		}
	})
}

func TestRestoreWaitsForTheFirstPoint(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const line = "-archive own:// -restore-archive auto -restore-wait"
		store := newStore("own")
		require.NoError(t, archive.Init(t.Context(), store, "shop"))
		d := deploy(t, line)
		d.save("a")
		d.kill()

		store.SetFault(readOnly)
		require.Regexp(t, "waits for its first point.*503", refusal(t, line))
		store.SetFault(nil)
		d = deploy(t, line)
		require.Len(t, store.Keys("/points/00000000000000000001"), 2)
		d.kill()
		store.SetFault(bucket.Down)
		require.Nil(t, d.start(line), "a restart waits for nothing")
	})
}

func readOnly(_ context.Context, r bucket.Request, do func() error) error {
	if r.Op == "create" || r.Op == "delete" {
		return bucket.ErrDown
	}
	return do()
}
