package transport_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

const (
	// smallestBudget is the least memory that a node may have. Its request pool has half of that.
	smallestBudget = 128 << 20
	batchBytes     = 900 << 10
	hugeBytes      = 16 << 20
	userCalls      = 20
)

// requestBytes backs all requests. It is never written.
var requestBytes = make([]byte, hugeBytes)

// A pooled is the member "m" with the smallest budget. Its method "write" takes a millisecond for each 100 KB, one call
// at a time. "read" returns a batch, "hang" lasts until the test ends, and any other returns at once.
type pooled struct {
	*testing.T
	network pipenet.Network
	member  *transport.TCP
	load    context.Context // ends with the test
	calls   sync.WaitGroup
	peers   int

	disk    chan struct{}
	hanging atomic.Int64 // the bytes of the calls to "hang"

	mu         sync.Mutex
	held, peak int // the bytes that the member has read, without those of finished writes
}

func withPool(t *testing.T, f func(m *pooled)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for the packets that are still on a link
		load, stop := context.WithTimeout(t.Context(), time.Hour)
		m := &pooled{T: t, load: load, disk: make(chan struct{}, 1)}
		defer m.calls.Wait()
		defer stop()

		m.member = m.start("m", transport.TCPConfig{
			Listener:    meteredListener{m.network.Listen("m"), m},
			LoadSecrets: func() (transport.Secrets, error) { return *new(vault).set(twoUsers, "member").Load(), nil },
			QueueBytes:  transport.QueueBytes{Calls: smallestBudget / 8, Answers: smallestBudget / 8},
			UserLimits:  transport.UserLimits{Bytes: smallestBudget / 4, Requests: userCalls},
		})
		f(m)
	})
}

func (m *pooled) start(name string, cfg transport.TCPConfig) *transport.TCP {
	tr, err := transport.NewTCP(cfg)
	require.NoError(m, err)
	require.NoError(m, tr.Start(transport.Identity{Cluster: "test", Name: name}, &host{call: m.handle}))
	m.Cleanup(func() { _ = tr.Close() })
	return tr
}

func (m *pooled) handle(_ context.Context, _ transport.Peer, method string, req []byte) ([]byte, error) {
	switch method {
	case "write":
		m.disk <- struct{}{}
		time.Sleep(time.Duration(len(req)) * 10)
		<-m.disk
		m.hold(-len(req))
	case "hang":
		m.hanging.Add(int64(len(req)))
		<-m.load.Done()
	case "read":
		return requestBytes[:batchBytes], nil
	}
	return nil, nil
}

func (m *pooled) hold(bytes int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.held += bytes
	m.peak = max(m.peak, m.held)
}

type meteredListener struct {
	net.Listener
	m *pooled
}

func (l meteredListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return meteredConn{c, l.m}, err
}

type meteredConn struct {
	net.Conn
	m *pooled
}

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.m.hold(n)
	return n, err
}

// connect returns a client, by default with the members' secret, and the name of its link.
func (m *pooled) connect(link pipenet.Link, change ...option) (*transport.TCP, string) {
	m.peers++
	name := fmt.Sprint("peer-", m.peers)
	cfg := transport.TCPConfig{Dialer: m.network.DialFrom(name), Secret: key("member")}
	for _, f := range change {
		f(&cfg)
	}

	tr := m.start(name, cfg)
	require.NoError(m, m.call(tr, "write", 0))
	m.network.SetLink(name, link)
	return tr, name
}

// call gives up after two seconds without progress, as a producer does.
func (m *pooled) call(from *transport.TCP, method string, size int) error {
	ctx, cancel := netaddr.CancelStalled(m.load, 2*time.Second)
	defer cancel()
	_, err := from.Call(netaddr.AllowCall(ctx, 2*time.Second), "m", method, requestBytes[:size])
	return err
}

func megabits(perSecond int64) pipenet.Link {
	return pipenet.Link{Delay: time.Millisecond, BitsPerSecond: perSecond * 1_000_000, PacketBytes: 16 << 10}
}

// checkBystander checks that a client's writes take no longer than those of a member, which the pool does not limit.
func (m *pooled) checkBystander(sizes ...int) {
	client, _ := m.connect(megabits(1000))
	member, _ := m.connect(megabits(1000), func(c *transport.TCPConfig) { c.Listener = m.network.Listen("other") })
	took := func(from *transport.TCP, size int) time.Duration {
		began := time.Now()
		require.NoError(m, m.call(from, "echo", size))
		return time.Since(began)
	}

	for range 4 {
		for _, size := range sizes {
			require.Equal(m, took(member, size), took(client, size), "%d bytes", size)
		}
		time.Sleep(time.Second)
	}
}

// checkBurst lets each of so many clients write some requests at once.
func (m *pooled) checkBurst(clients, requests, size int, meanwhile func()) {
	var all []*transport.TCP
	for range clients {
		client, _ := m.connect(pipenet.Link{})
		all = append(all, client)
	}

	for _, client := range all {
		for range requests {
			m.calls.Go(func() { assert.NoError(m, m.call(client, "write", size)) })
		}
	}
	meanwhile()
	m.calls.Wait()

	m.Logf("the member held up to %d MiB", m.peak>>20)
	require.Less(m, m.peak, smallestBudget/2+clients*(64<<10), "the pool, and the buffers of the connections")
	require.Zero(m, m.member.Stats().Limited)
}

func TestABurstOfBatchesStaysWithinThePool(t *testing.T) {
	longtest.SkipSlow(t)
	withPool(t, func(m *pooled) { m.checkBurst(64, 2, batchBytes, func() {}) })
}

func TestABurstOfHugeRecordsStaysWithinThePool(t *testing.T) {
	longtest.SkipSlow(t)
	withPool(t, func(m *pooled) { m.checkBurst(64, 1, hugeBytes, func() { m.checkBystander(10, batchBytes) }) })
}

func TestARejectedCallReturnsItsSpaceToThePool(t *testing.T) {
	longtest.SkipSlow(t)
	withPool(t, func(m *pooled) {
		// The member reads each of these requests, and rejects it because the user has too many calls.
		client, _ := m.connect(pipenet.Link{}, proving("mail"))
		for range userCalls {
			m.calls.Go(func() { _, _ = client.Call(m.load, "m", "hang", nil) })
		}
		synctest.Wait()
		for range 3 {
			require.ErrorIs(m, m.call(client, "write", hugeBytes), transport.ErrUnreachable)
		}
		m.checkBystander(hugeBytes)
	})
}

func TestSlowReadersDoNotDelayOtherClients(t *testing.T) {
	longtest.SkipSlow(t)
	withPool(t, func(m *pooled) {
		for range 40 {
			reader, _ := m.connect(megabits(10))
			for range 7 {
				m.calls.Go(func() { assert.NoError(m, m.call(reader, "read", 0)) })
			}
		}
		m.checkBystander(10, batchBytes, hugeBytes)
		m.calls.Wait()
	})
}

func TestSlowUploadsAllSucceedAndDoNotDelayOtherClients(t *testing.T) {
	longtest.SkipSlow(t)
	withPool(t, func(m *pooled) {
		const clients = 100
		for range clients {
			uploader, _ := m.connect(megabits(1))
			m.calls.Go(func() { assert.NoError(m, m.call(uploader, "write", batchBytes)) })
		}
		m.checkBystander(10, batchBytes)
		m.calls.Wait()
	})
}

func TestHugeSlowUploadsDoNotDelayOtherClients(t *testing.T) {
	longtest.SkipSlow(t)
	withPool(t, func(m *pooled) {
		for range 4 {
			uploader, _ := m.connect(megabits(4))
			m.calls.Go(func() { assert.NoError(m, m.call(uploader, "write", hugeBytes)) })
		}
		time.Sleep(time.Second)
		m.checkBystander(10, batchBytes, hugeBytes)

		slow, _ := m.connect(megabits(1))
		began := time.Now()
		require.NoError(m, m.call(slow, "write", batchBytes))
		require.Less(m, time.Since(began), 8*time.Second, "its link needs 7.4 s")
		m.calls.Wait()
	})
}

func TestStalledRequestsDoNotDelayOtherClientsAndFreeTheirSpace(t *testing.T) {
	withPool(t, func(m *pooled) {
		for range 8 {
			stalling, name := m.connect(megabits(1000))
			m.calls.Go(func() { assert.Error(m, m.call(stalling, "write", hugeBytes)) })
			time.Sleep(10 * time.Millisecond)
			m.network.SetPath(name, "m", pipenet.Link{BlackHole: true})
		}
		m.checkBystander(10, batchBytes)

		// A huge request waits until the member has closed their connections. The pool holds two of them at a time.
		client, _ := m.connect(megabits(1000))
		began := time.Now()
		require.NoError(m, m.call(client, "write", hugeBytes))
		require.Less(m, time.Since(began), 4*6*time.Second, "four times PeerTimeout and KeepAlive")
	})
}

// hang starts calls that never return, with so many bytes in all.
func (m *pooled) hang(from *transport.TCP, bytes int) {
	for range bytes >> 20 {
		m.calls.Go(func() { _, _ = from.Call(m.load, "m", "hang", requestBytes[:1<<20-100]) })
		synctest.Wait()
	}
}

func TestAStuckPoolRejectsRequests(t *testing.T) {
	withPool(t, func(m *pooled) {
		// Users and the clients without one share the pool.
		for _, secret := range []string{"mail", "billing", "member", "member", "member", "member", "member", "member"} {
			client, _ := m.connect(pipenet.Link{}, proving(secret))
			m.hang(client, 8<<20)
		}

		client, _ := m.connect(pipenet.Link{}, proving("mail"))
		began := time.Now()
		for range 10 { // more than the connection's quota, if a rejected request kept its share
			require.ErrorIs(m, m.call(client, "write", batchBytes), transport.ErrUnreachable)
		}
		require.Equal(m, 5*time.Second, time.Since(began), "PeerTimeout, and only once")
		require.NoError(m, m.call(client, "write", 10))
	})
}

func TestMembersTakeNoSpaceInThePool(t *testing.T) {
	longtest.SkipSlow(t)
	withPool(t, func(m *pooled) {
		member, _ := m.connect(pipenet.Link{}, func(c *transport.TCPConfig) { c.Listener = m.network.Listen("busy") })
		m.hang(member, 80<<20)
		require.Greater(m, m.hanging.Load(), int64(79<<20))
		m.checkBystander(batchBytes, hugeBytes)
	})
}
