//go:build integration

package drills

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic/mirror"
)

// A mirrored is a device that pushes the topic t to a centre.
type mirrored struct {
	*testing.T
	network pipenet.Network
	centre  *feature.Fixture
	device  *feature.Fixture
}

func startMirrored(t *testing.T, disk *simfs.FS) *mirrored {
	m := &mirrored{T: t}
	m.centre = m.open(stele.Config{
		FS:        simfs.New(1),
		Advertise: "centre:1",
		Listener:  m.network.Listen("centre:1"),
	})
	m.boot(disk)
	return m
}

func (m *mirrored) open(cfg stele.Config) *feature.Fixture {
	cfg.Dir = "data"
	cfg.JournalBytes = 1 << 20
	node, err := stele.Open(m.Context(), cfg)
	require.NoError(m, err)
	m.Cleanup(node.Abort)

	f := feature.On(m.T, node)
	f.Allow(time.Hour)
	f.OK(node.EnsureTopic(f.Ctx, "t", stele.TopicConfig{Partitions: 1}))
	return f
}

// boot starts the device on a disk, in the place of any other.
func (m *mirrored) boot(disk *simfs.FS) {
	if m.device != nil {
		m.device.Current().Abort()
	}
	m.device = m.open(stele.Config{FS: disk})

	remote := mirror.Dial(stele.ClientConfig{Addrs: []string{"centre:1"}, Dialer: m.network.DialFrom("device")})
	m.Cleanup(remote.Close)
	go remote.Push(context.Background(), m.device.Current(), mirror.Config{Name: "shop", Topic: "t"})
}

func (m *mirrored) write(words string) { m.device.Write("t", 0, feature.Words(words)...) }

func (m *mirrored) expect(words string) {
	m.centre.Until("the centre has "+words, func() bool { return m.centre.Text("t") == words })
}

var mirrorDrills = []drill{{
	code:    "mirror_stalled",
	subject: stele.ProblemSubject{Topic: "t", Worker: "shop"},
	longer:  15 * time.Minute,
	cause: func(t *testing.T) (*stele.Node, func()) {
		m := startMirrored(t, simfs.New(2))
		m.network.SetLink("device", pipenet.Link{BlackHole: true})
		m.write("a")

		return m.device.Current(), func() {
			m.network.SetLink("device", pipenet.Link{})
			m.expect("a")
		}
	},
}, {
	code:    "mirror_refused",
	subject: stele.ProblemSubject{Topic: "t", Worker: "shop"},
	detail:  "the source lacks",
	cause: func(t *testing.T) (*stele.Node, func()) {
		// The device was wiped once, so the centre knows two of its topics. It then returns with an older copy of its disk.
		m := startMirrored(t, simfs.New(2))
		m.write("wiped")
		m.expect("wiped")
		time.Sleep(time.Minute)

		disk := simfs.New(3)
		m.boot(disk)
		old := disk.Image(simfs.Kill)
		m.write("a b")
		m.expect("wiped a b")
		m.boot(old)
		m.write("c")

		return m.device.Current(), func() {
			centre := m.centre.Current()
			forget := strings.Replace(printed(t, m.device.Current(), "mirror_refused", "mirror forget")[0], "TOPIC", "t", 1)
			require.Contains(t, mustRun(t, centre, forget+" -dry-run"), "source partitions: 1\n")
			time.Sleep(time.Minute)
			require.Equal(t, "wiped a b", m.centre.Text("t"))

			mustRun(t, centre, forget)
			m.expect("wiped a b c")
		}
	},
}}
