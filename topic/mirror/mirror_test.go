//go:build integration

package mirror

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/transport"
)

func TestARecordArrivesWholeAndNamesItsSource(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(3, one)
		device := w.device(one)
		records := []stele.Record{
			{Key: []byte("k"), Value: []byte("v"), Timestamp: time.UnixMilli(17), Headers: []stele.Header{{Key: "h", Value: []byte("1")}}},
			{Key: []byte{}, Timestamp: time.UnixMilli(0)},
		}
		device.Write(readings, 0, records...)
		device.pushTo(centre)
		centre.expect("v ")

		source, err := device.Current().DescribeTopic(device.Ctx, readings)
		require.NoError(w, err)
		for i, got := range centre.Read(readings) {
			want := records[i]
			require.Equal(w, want.Key, got.Key)
			require.Equal(w, want.Value, got.Value)
			require.Equal(w, want.Timestamp.UnixMilli(), got.Timestamp.UnixMilli())
			place := got.Headers[len(got.Headers)-1].Value
			require.Regexp(w, `^mirror/\w+/\d$`, string(place))
			require.Equal(w, append(want.Headers,
				stele.Header{Key: "stele-mirror-source", Value: []byte("shop")},
				stele.Header{Key: "stele-mirror-via", Value: []byte(source.Incarnation.String()[:16])},
				stele.Header{Key: "stele-first-offset", Value: place},
			), got.Headers)
		}
	})
}

func TestPullCrossesTheEndsOfSegments(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one, func(cfg *stele.Config) { cfg.SegmentBytes = 4 << 10 })
		var words []string
		for i := range 20 {
			words = append(words, fmt.Sprintf("%01000d", i))
			centre.put(words[i])
		}

		device := w.device(one)
		device.start(centre.dial().Pull, Config{})
		device.expect(strings.Join(words, " "))
	})
}

func TestPullCopiesToAnotherTopicUnderTheClustersName(t *testing.T) {
	run(t, func(w *world) {
		centre := w.cluster("centre", 3)
		centre.Create("settings", one)
		centre.Write("settings", 0, feature.Words("a b")...)
		device := w.device(one)

		device.start(centre.dial().Pull, Config{Topic: "settings", To: readings})
		device.expect("a b")
		centre.Write("settings", 0, feature.Words("c")...)
		device.expect("a b c")
		require.Equal(w, "centre", header(device.Read(readings)[0], headerSource))
	})
}

func TestAnOutageIsNoErrorButALongOneIsAProblem(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		w.network.SetLink(uplink, offline)
		stop := device.pushTo(centre)

		for i, words := range []string{"a b", "c d"} { // before the first contact, and after it
			w.network.SetLink(uplink, offline)
			device.put(words)
			time.Sleep(10 * time.Minute)
			require.Nil(w, device.problem("mirror_stalled"))
			require.EqualValues(w, []int{-1, 2}[i], device.metric("stele_mirror_lag_records"))
			time.Sleep(7 * time.Minute)
			require.NotNil(w, device.problem("mirror_stalled"))
			require.Nil(w, device.problem("mirror_refused"))

			w.network.SetLink(uplink, pipenet.Link{})
			centre.expect([]string{"a b", "a b c d"}[i])
			require.Nil(w, device.problem("mirror_stalled"))
			require.Zero(w, device.metric("stele_mirror_lag_records"))
		}

		time.Sleep(20 * time.Minute)
		require.Nil(w, device.problem("mirror_stalled"), "an idle mirror is not stalled")
		require.Equal(w, context.Canceled, stop())
		require.EqualValues(w, -1, device.metric("stele_mirror_lag_records"))
	})
}

func TestWhatEndsAMirror(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		cfg := Config{Topic: readings}

		for _, bad := range []Config{{}, {Topic: "a b"}, {Topic: readings, To: "/"}, {Topic: readings, Name: "shop 17"}} {
			require.ErrorAs(w, centre.dial().Push(device.Ctx, device.Current(), bad), new(*stele.InvalidError))
		}
		require.ErrorAs(w, centre.dial().Pull(device.Ctx, nil, cfg), new(*stele.InvalidError))

		err := centre.dial().Pull(device.Ctx, device.Current(), Config{Topic: readings, DeleteDelivered: true})
		require.ErrorAs(w, err, new(*stele.InvalidError))

		noAddress := centre.dial(func(c *stele.ClientConfig) { c.Addrs = nil })
		require.ErrorAs(w, noAddress.Push(device.Ctx, device.Current(), cfg), new(*stele.ConfigError))

		for _, link := range []pipenet.Link{{}, offline} {
			w.network.SetLink(uplink, link)
			remote := centre.dial()
			time.AfterFunc(time.Minute, remote.Close)
			require.ErrorIs(w, remote.Push(device.Ctx, device.Current(), cfg), stele.ErrClosed)
			require.ErrorIs(w, remote.Pull(device.Ctx, device.Current(), cfg), stele.ErrClosed)

			node := w.device(one).Current()
			time.AfterFunc(time.Minute, node.Abort)
			require.ErrorIs(w, centre.dial().Push(device.Ctx, node, cfg), stele.ErrClosed)
			require.ErrorIs(w, centre.dial().Pull(device.Ctx, node, cfg), stele.ErrClosed)
		}
	})
}

func TestAMirrorWithATransportOfItsOwnOutlastsAColdStart(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		tr, err := transport.NewTCP(transport.TCPConfig{Listener: w.network.Listen(uplink), Dialer: w.network.DialFrom(uplink)})
		require.NoError(w, err)

		w.network.SetLink(uplink, offline)
		device.start(centre.dial(func(c *stele.ClientConfig) { c.Transport = tr }).Push, Config{})
		device.put("a")
		time.Sleep(2 * time.Minute)
		w.network.SetLink(uplink, pipenet.Link{})
		centre.expect("a")
	})
}

func TestAMirrorWaitsForItsTopicsAndFollowsNewOnes(t *testing.T) {
	run(t, func(w *world) {
		centre := w.cluster("centre", 1)
		device := w.device(one)
		device.put("a")
		device.pushTo(centre)
		device.expectRefusal("the destination", readings)

		centre.Create(readings, one)
		centre.expect("a")
		require.Nil(w, device.problem("mirror_refused"))

		require.NoError(w, centre.Current().DeleteTopic(centre.Ctx, readings))
		centre.Create(readings, one)
		centre.expect("a")

		require.NoError(w, device.Current().DeleteTopic(device.Ctx, readings))
		device.expectRefusal("the source", readings)
		device.Create(readings, one)
		device.put("b")
		centre.expect("a b")
	})
}

func TestAMirrorWithinOneClusterIsRefused(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		centre.put("a")
		centre.pushTo(centre)
		centre.expectRefusal("the same cluster")
		require.Equal(w, "a", centre.Text(readings))
	})
}

func TestTheDestinationNeedsVersion10(t *testing.T) {
	run(t, func(w *world) {
		version := uint64(9)
		limit := func(c *stele.Config) { c.MaxVersion = version }
		centre := w.centre(1, one, limit)
		device := w.device(one)
		device.put("a")
		device.pushTo(centre)
		device.expectRefusal("at version 9")

		// An older cluster can be a source.
		other := w.device(one)
		other.start(centre.dial().Pull, Config{})
		centre.put("old")
		other.expect("old")

		version = 10
		centre.Restart(0)
		centre.WaitReady()
		centre.expect("old a")
	})
}

func TestTheRightsToReadAndToWriteSuffice(t *testing.T) {
	run(t, func(w *world) {
		rules, err := auth.ParseRules("writer readings write\nreader readings read\nother others all")
		require.NoError(w, err)
		secretOf := func(user string) []byte { return []byte("the long secret of " + user) }
		w.secrets = func() (stele.Secrets, error) {
			all := stele.Secrets{Members: [][]byte{secretOf("members")}, Clients: map[string][][]byte{}}
			for _, user := range []string{"writer", "reader", "other"} {
				all.Clients[user] = [][]byte{secretOf(user)}
			}
			return all, nil
		}
		centre := w.centre(3, stele.TopicConfig{Partitions: 2}, func(c *stele.Config) { c.Authorize = rules.Authorize })
		as := func(user string) *Remote {
			return centre.dial(func(c *stele.ClientConfig) { c.Secret = secretOf(user) })
		}

		device := w.device(one)
		device.put("a")
		stop := device.start(as("reader").Push, Config{})
		device.expectRefusal("reader")
		require.Empty(w, centre.Text(readings))
		_ = stop()

		device.start(as("writer").Push, Config{})
		centre.expect("a")

		for _, user := range []string{"writer", "other", "nobody"} {
			denied := w.device(one)
			denied.start(as(user).Pull, Config{})
			denied.expectRefusal()
			require.Empty(w, denied.Text(readings))
		}

		allowed := w.device(one)
		allowed.start(as("reader").Pull, Config{})
		allowed.expect("a")
	})
}

// homes returns the partition of the destination that has each value.
func (s *site) homes() map[string]uint32 {
	homes := map[string]uint32{}
	for _, r := range s.Read(readings) {
		require.NotContains(s, homes, string(r.Value), "it is repeated")
		homes[string(r.Value)] = r.Partition
	}
	return homes
}

func (s *site) awaitCount(n int64) {
	s.Helper()
	virtual.Until(3*time.Minute, time.Second, func() bool { return s.count() >= n })
	time.Sleep(2 * time.Second)
	require.Equal(s, n, s.count())
}

func TestSourcesSpreadEvenly(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, stele.TopicConfig{Partitions: 4})
		device := w.device(one)
		device.put("a")

		// Clones of one disk differ only in their names.
		remote := centre.dial()
		for i := range 48 {
			device.start(remote.Push, Config{Name: fmt.Sprint("shop-", i)})
		}
		centre.awaitCount(48)

		counts := map[uint32]int{}
		for _, r := range centre.Read(readings) {
			counts[r.Partition]++
		}
		require.Equal(w, []int{12, 12, 12, 12}, slices.Collect(maps.Values(counts)))
	})
}

func TestAddingPartitionsRepeatsNothing(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, stele.TopicConfig{Partitions: 2})
		device := w.device(stele.TopicConfig{Partitions: 2})
		write := func(round string, partitions uint32) {
			for p := range partitions {
				device.Write(readings, p, feature.Words(fmt.Sprint(round, p))...)
			}
		}

		stop := device.pushTo(centre)
		write("a", 2)
		centre.awaitCount(2)

		// The destination grows first, so the counts are equal again when the source's new partition appears.
		centre.OK(centre.Current().AddPartitions(centre.Ctx, readings, 3))
		device.OK(device.Current().AddPartitions(device.Ctx, readings, 3))
		write("b", 3)
		centre.awaitCount(5)

		// The source grows first, so its new partition must share one, and stays there.
		device.OK(device.Current().AddPartitions(device.Ctx, readings, 4))
		write("c", 4)
		centre.awaitCount(9)
		_ = stop()
		centre.OK(centre.Current().AddPartitions(centre.Ctx, readings, 4))
		device.pushTo(centre)
		write("d", 4)
		centre.awaitCount(13)

		for value, home := range centre.homes() {
			require.EqualValues(w, (value[1]-'0')%3, home, value)
		}
	})
}

func TestAPartitionThatIsAddedWhileTheMirrorIsOffIsCopiedWhole(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		device.put("a")
		stop := device.pushTo(centre)
		centre.expect("a")
		_ = stop()

		device.OK(device.Current().AddPartitions(device.Ctx, readings, 2))
		device.Write(readings, 1, feature.Words("b c")...)
		device.pushTo(centre)
		centre.expect("a b c")
	})
}
