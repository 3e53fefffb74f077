//go:build integration

package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
)

// pipes is a listener whose connections are in memory and have no buffer, so that they work in virtual time.
type pipes struct {
	conns chan net.Conn
	open  context.Context
	close context.CancelFunc
}

func newPipes() *pipes {
	p := &pipes{conns: make(chan net.Conn)}
	p.open, p.close = context.WithCancel(context.Background())
	return p
}

func (p *pipes) dial() (net.Conn, error) {
	dialed, accepted := net.Pipe()
	select {
	case p.conns <- accepted:
		return dialed, nil
	case <-p.open.Done():
		return nil, net.ErrClosed
	}
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.open.Done():
		return nil, net.ErrClosed
	}
}

func (p *pipes) Addr() net.Addr { return new(net.TCPAddr) }
func (p *pipes) Close() error   { p.close(); return nil }

// An instance is the service on one node, from one start to the next.
type instance struct {
	*server
	port   *pipes
	web    *http.Server
	signal context.CancelFunc
}

// A service is the chat on a test cluster. Its store keeps only 1 KiB of history for watches.
type service struct {
	*topictest.Cluster
	t       *testing.T
	keep    time.Duration
	clients []client

	mu        sync.Mutex
	instances []*instance
}

func runService(t *testing.T, nodes int, keep time.Duration, test func(t *testing.T, s *service)) {
	virtual.Test(t, func(t *testing.T) {
		s := &service{
			Cluster:   topictest.Start(t, nodes),
			t:         t,
			keep:      keep,
			instances: make([]*instance, nodes),
		}
		for i := range nodes {
			dial := func(context.Context, string, string) (net.Conn, error) { return s.instance(i).port.dial() }
			s.clients = append(s.clients, client{via: &http.Transport{DialContext: dial, DisableKeepAlives: true}, addr: "chat:80"})
			s.serve(i)
		}
		for i := range nodes {
			s.awaitReady(i)
		}

		t.Cleanup(func() {
			for i := range nodes {
				s.kill(i)
			}
			virtual.Sleep(3 * time.Second) // retries may be pausing
		})
		test(t, s)
	})
}

func (s *service) instance(i int) *instance {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.instances[i]
}

func (s *service) serve(i int) {
	running, signal := context.WithCancel(s.t.Context())
	chat := &server{node: s.Node(i), running: running}
	in := &instance{
		server: chat,
		port:   newPipes(),
		web:    &http.Server{Handler: chat.routes()},
		signal: signal,
	}
	go in.web.Serve(in.port)
	go chat.keepRooms(kv.Config{HistoryBytes: 1 << 10}, s.keep)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.instances[i] = in
}

func (s *service) kill(i int) {
	_ = s.instance(i).web.Close()
	s.Kill(i)
}

func (s *service) restart(i int) {
	s.kill(i)
	s.Restart(i)
	s.serve(i)
}

func (s *service) awaitReady(i int) {
	s.t.Helper()
	require.True(s.t, virtual.Until(time.Minute, 100*time.Millisecond, func() bool {
		_, err := s.clients[i].call(s.t.Context(), "GET", "/ready", "")
		return err == nil
	}))
}

// say posts messages on node 0, and returns the ID of the last.
func (s *service) say(room string, texts ...string) (id string) {
	s.t.Helper()
	for _, text := range texts {
		var err error
		id, err = s.clients[0].post(s.t.Context(), room, "", text)
		require.NoError(s.t, err)
	}
	return id
}

func (s *service) deleteRoom(room string) {
	s.t.Helper()
	_, err := s.clients[0].call(s.t.Context(), "DELETE", "/rooms/"+room, "")
	require.NoError(s.t, err)
}

func (s *service) page(node int, room, upTo string) textPage {
	s.t.Helper()
	p, err := s.clients[node].page(s.t.Context(), room, upTo)
	require.NoError(s.t, err)
	return p
}

// follow opens a feed that fails after five minutes, so that a missing message ends the test.
func (s *service) follow(node int, room, lastID string) *feed {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Minute)
	s.t.Cleanup(cancel)

	events, err := s.clients[node].follow(ctx, room, lastID)
	require.NoError(s.t, err)
	return events
}

func (s *service) requireGone(node int, room, lastID string) {
	s.t.Helper()
	_, err := s.clients[node].follow(s.t.Context(), room, lastID)
	requireStatus(s.t, http.StatusGone, "expired", err)
}

func requireStatus(t *testing.T, status int, reason string, err error) {
	t.Helper()
	var failure *statusError
	require.ErrorAs(t, err, &failure)
	require.Equal(t, status, failure.status, failure.reason)
	require.Contains(t, failure.reason, reason)
}

func (f *feed) expect(t *testing.T, texts ...string) {
	t.Helper()
	for _, want := range texts {
		got, err := f.next()
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func (f *feed) expectError(t *testing.T, want error) {
	t.Helper()
	text, err := f.next()
	require.ErrorIs(t, err, want, text)
}

func numbers(from, to int) (texts []string) {
	for i := from; i <= to; i++ {
		texts = append(texts, fmt.Sprint(i))
	}
	return texts
}

func TestPagesHandOverToTheEvents(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		require.Equal(t, textPage{last: "0-0"}, s.page(0, "lobby", ""))
		s.say("lobby", numbers(1, 100)...)
		s.say("lobby-2", "another room")

		newest := s.page(0, "lobby", "")
		require.Equal(t, numbers(51, 100), newest.texts)
		s.say("lobby", "between the page\n\nand the events")
		require.Equal(t, textPage{texts: numbers(1, 50), last: newest.older}, s.page(0, "lobby", newest.older))

		fromPage := s.follow(0, "lobby", newest.last)
		fromStart := s.follow(0, "lobby", "0-0")
		fromNow := s.follow(0, "lobby", "")
		s.say("lobby", "live")

		fromPage.expect(t, "between the page\n\nand the events", "live")
		fromStart.expect(t, append(numbers(1, 100), "between the page\n\nand the events", "live")...)
		fromNow.expect(t, "live")
	})
}

func TestNoFollowerMissesOrRepeatsAMessage(t *testing.T) {
	longtest.SkipSlow(t)
	runService(t, 3, time.Hour, func(t *testing.T, s *service) {
		l := startLoad(t, s.clients)
		for i := range 3 { // one of them leads the store
			l.progress(40)
			s.kill(i)
			l.progress(40)
			s.restart(i)
			s.awaitReady(i)
			l.addFollowers()
		}

		s.Partition(0)
		l.progress(40)
		s.Heal()
		l.progress(40)
		l.check()
	})
}

func TestWritersOnAllNodesShareABusyRoom(t *testing.T) {
	longtest.SkipSlow(t)
	runService(t, 3, 0, func(t *testing.T, s *service) {
		var total atomic.Int64
		var writers sync.WaitGroup
		for i := range 12 {
			writers.Go(func() {
				for total.Add(1) <= 150 {
					_, err := s.clients[i%3].post(t.Context(), "lobby", "", "hi")
					assert.NoError(t, err)
				}
			})
		}
		writers.Wait()

		texts, err := s.clients[0].history(t.Context(), "lobby", "")
		require.NoError(t, err)
		require.Len(t, texts, 150)
	})
}

func TestAFollowerStaysOnANodeWhoseWatchFallsBehind(t *testing.T) {
	longtest.SkipSlow(t)
	runService(t, 3, 0, func(t *testing.T, s *service) {
		events := s.follow(2, "quiet", "")

		// When the node returns, the message has left the history, and no later one reveals the gap.
		s.Partition(2)
		virtual.Sleep(5 * time.Second)
		s.say("quiet", "missed by the watch")
		s.say("busy", numbers(1, 100)...)
		s.Heal()
		events.expect(t, "missed by the watch")
	})
}

func TestAQuietRoomResumesFromBeforeTheHistory(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		id := s.say("quiet", "1")
		s.say("quiet", "2")
		s.say("busy", numbers(1, 100)...)
		s.restart(0)
		s.awaitReady(0)

		events := s.follow(0, "quiet", id)
		s.say("quiet", "3")
		events.expect(t, "2", "3")
	})
}

func TestMessagesExpire(t *testing.T) {
	runService(t, 1, time.Minute, func(t *testing.T, s *service) {
		behind := s.say("lobby", "1")
		current := s.say("lobby", "2")
		virtual.Sleep(2 * time.Minute)

		require.Equal(t, textPage{last: current}, s.page(0, "lobby", ""))
		s.requireGone(0, "lobby", behind)
		s.requireGone(0, "lobby", "0-0")
		waiting := s.follow(0, "lobby", current)

		s.say("lobby", "3")
		waiting.expect(t, "3")
		s.follow(0, "lobby", current).expect(t, "3")
		s.requireGone(0, "lobby", behind)
		require.Equal(t, []string{"3"}, s.page(0, "lobby", "").texts)
	})
}

func TestAShorterExpiryLeavesNoSilentGap(t *testing.T) {
	runService(t, 1, time.Hour, func(t *testing.T, s *service) {
		s.say("lobby", "1")
		_, err := NewStreams(s.instance(0).rooms.Load().streams.store, time.Second).Append(t.Context(), "lobby", []byte("{}"))
		require.NoError(t, err)
		s.say("lobby", "3")

		virtual.Sleep(5 * time.Second)
		s.requireGone(0, "lobby", "0-0")
	})
}

func TestPagesContinuePastMessagesThatExpiredEarly(t *testing.T) {
	runService(t, 1, time.Minute, func(t *testing.T, s *service) {
		s.say("lobby", "1", "2")
		brief := NewStreams(s.instance(0).rooms.Load().streams.store, time.Second)
		for range 2 * pageLength { // one page will be empty
			_, err := brief.Append(t.Context(), "lobby", []byte("{}"))
			require.NoError(t, err)
		}

		virtual.Sleep(30 * time.Second)
		last := s.say("lobby", "3")
		texts, err := s.clients[0].history(t.Context(), "lobby", "")
		require.NoError(t, err)
		require.Equal(t, []string{"1", "2", "3"}, texts)

		// No older page is offered once the older messages have expired, or belong to a new room.
		virtual.Sleep(45 * time.Second)
		require.Equal(t, textPage{texts: []string{"3"}, last: last}, s.page(0, "lobby", ""))
		s.deleteRoom("lobby")
		s.say("lobby", "new")
		require.Equal(t, textPage{last: last}, s.page(0, "lobby", last))
	})
}

func TestReadyGivesTheNodesReasonFirst(t *testing.T) {
	runService(t, 3, 0, func(t *testing.T, s *service) {
		s.kill(1)
		s.kill(2)
		s.restart(0)
		virtual.Sleep(5 * time.Second)

		reason := s.Node(0).Readiness().Reason
		require.NotEmpty(t, reason)
		_, err := s.clients[0].call(t.Context(), "GET", "/ready", "")
		requireStatus(t, http.StatusServiceUnavailable, reason+"; the store is not open", err)
	})
}

func TestABadCommandLineIsRefusedWithItsReason(t *testing.T) {
	for _, bad := range []string{"-keep", "-keep=1h", "b"} {
		_, err := parseMembers([]string{"a=localhost:1", bad})
		require.ErrorContains(t, err, fmt.Sprintf("%q: want NAME=HOST:PORT, and all flags before", bad))
	}

	members, err := parseMembers([]string{"a=localhost:1"})
	require.NoError(t, err)
	require.Equal(t, []stele.Peer{{Name: "a", Addr: "localhost:1"}}, members)

	t.Setenv("STELE_SECRET", "")
	require.ErrorContains(t, run(stele.Config{InitialMembers: members}, "127.0.0.1:0", 0), "STELE_SECRET has 0 bytes")
}

func TestADeletedRoomIsUsedAgain(t *testing.T) {
	runService(t, 1, time.Minute, func(t *testing.T, s *service) {
		old := s.say("lobby", "old 1", "old 2")
		s.say("lobby-2", "kept")
		live := s.follow(0, "lobby", old)

		s.deleteRoom("lobby")
		live.expectError(t, errGoneEvent)
		require.Equal(t, textPage{last: "0-0"}, s.page(0, "lobby", ""))
		require.Equal(t, []string{"kept"}, s.page(0, "lobby-2", "").texts)
		s.requireGone(0, "lobby", old)

		for _, text := range []string{"new 1", "new 2"} {
			s.say("lobby", text)
			s.requireGone(0, "lobby", old)
		}
		require.Empty(t, s.page(0, "lobby", old).texts)

		// Only message 3 is left, whose number would continue the old room.
		virtual.Sleep(2 * time.Minute)
		s.say("lobby", "new 3")
		s.requireGone(0, "lobby", old)
	})
}

func TestARestoreEndsOnlyTheFollowersOfLostMessages(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		saved := s.say("lobby", "saved")
		var file bytes.Buffer
		_, err := backup.Write(t.Context(), s.Node(0), &file, backup.Config{})
		require.NoError(t, err)
		lost := s.say("lobby", "lost")

		live := s.follow(0, "lobby", lost)
		require.NoError(t, s.Node(0).DeleteTopic(t.Context(), "_stele.kv.chat"))
		live.expectError(t, io.EOF)
		_, err = s.clients[0].follow(t.Context(), "lobby", lost)
		requireStatus(t, http.StatusServiceUnavailable, "deleted", err)

		_, err = backup.Restore(t.Context(), s.Node(0), backup.RestoreConfig{}, &file)
		require.NoError(t, err)
		resumed := s.follow(0, "lobby", saved)
		s.say("lobby", "2", "3")
		resumed.expect(t, "2", "3")
		s.requireGone(0, "lobby", lost)
	})
}

func TestAPostWithAnUnknownOutcomeIsStoredOnce(t *testing.T) {
	runService(t, 3, 0, func(t *testing.T, s *service) {
		events := s.follow(0, "lobby", "")

		// The client never reads the response, and the node crashes.
		conn, err := s.instance(1).port.dial()
		require.NoError(t, err)
		defer conn.Close()
		_, err = io.WriteString(conn, "POST /rooms/lobby/messages HTTP/1.1\r\nHost: chat\r\nIdempotency-Key: k\r\nContent-Length: 3\r\n\r\ntea")
		require.NoError(t, err)
		events.expect(t, "tea")
		s.kill(1)

		repeat := func() {
			text, err := s.clients[2].post(t.Context(), "lobby", "k", "tea")
			require.NoError(t, err)
			require.Contains(t, text, "already stored")
		}
		repeat()
		s.say("lobby", "jam")
		events.expect(t, "jam")

		s.deleteRoom("lobby")
		repeat()
		require.Empty(t, s.page(2, "lobby", "").texts)

		id, err := s.clients[2].post(t.Context(), "other", "k", "tea")
		require.NoError(t, err)
		require.Regexp(t, `^1-\d+$`, id, "a key counts only in its room")
	})
}

func TestTheClusterWasOffForANight(t *testing.T) {
	longtest.SkipSlow(t)
	for _, nodes := range []int{1, 3} {
		runService(t, nodes, 20*time.Hour, func(t *testing.T, s *service) {
			night := func() {
				for i := range nodes {
					s.kill(i)
				}
				virtual.Sleep(12 * time.Hour)
				for i := range nodes {
					s.restart(i)
				}
				for i := range nodes {
					s.awaitReady(i)
				}

				// While the downtime is in doubt, the service responds with 503.
				require.True(t, virtual.Until(6*time.Minute, time.Second, func() bool {
					_, err := s.clients[0].page(t.Context(), "lobby", "")
					if err != nil {
						requireStatus(t, http.StatusServiceUnavailable, "", err)
					}
					return err == nil
				}))
			}

			behind := s.say("lobby", "1")
			current := s.say("lobby", "2")
			night()
			s.follow(nodes-1, "lobby", behind).expect(t, "2")
			s.say("lobby", "3")

			night()
			virtual.Sleep(5 * time.Second)
			require.Equal(t, []string{"3"}, s.page(nodes-1, "lobby", "").texts)
			s.requireGone(nodes-1, "lobby", behind)
			events := s.follow(nodes-1, "lobby", current)
			s.say("lobby", "4")
			events.expect(t, "3", "4")
		})
	}
}

func TestANodeReturnsAfterItsMessagesExpired(t *testing.T) {
	longtest.SkipSlow(t)
	runService(t, 3, time.Minute, func(t *testing.T, s *service) {
		behind := s.say("lobby", "seen")
		s.kill(2)
		current := s.say("lobby", numbers(1, 60)...)
		virtual.Sleep(2 * time.Minute)
		s.say("lobby", "morning")

		s.restart(2)
		s.awaitReady(2)
		require.Equal(t, []string{"morning"}, s.page(2, "lobby", "").texts)
		s.requireGone(2, "lobby", behind)
		events := s.follow(2, "lobby", current)
		s.say("lobby", "live")
		events.expect(t, "morning", "live")
	})
}

func TestANodeThatIsCutOffSendsItsFollowersAway(t *testing.T) {
	runService(t, 3, 0, func(t *testing.T, s *service) {
		id := s.say("lobby", "1")
		events := s.follow(2, "lobby", "")

		s.Partition(2)
		cut := time.Now()
		events.expectError(t, io.EOF)
		require.LessOrEqual(t, time.Since(cut), 2*heartbeat)
		require.Equal(t, id, events.lastID, "it can resume, although it got no message")

		_, err := s.clients[2].follow(t.Context(), "lobby", id)
		requireStatus(t, http.StatusServiceUnavailable, "", err)
	})
}

func TestASlowFollowerHoldsUpNobody(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		pausing := s.follow(0, "lobby", "0-0")
		stuck := s.follow(0, "lobby", "0-0")
		prompt := s.follow(0, "lobby", "0-0")

		start := time.Now()
		texts := numbers(1, 2*queueLength)
		for _, text := range texts {
			s.say("lobby", text)
			prompt.expect(t, text)
		}
		require.Less(t, time.Since(start), clientTimeout/2)
		pausing.expect(t, texts...)

		// The stuck follower is disconnected, and can resume.
		virtual.Sleep(clientTimeout)
		stuck.expectError(t, io.ErrUnexpectedEOF)
		s.follow(0, "lobby", stuck.lastID).expect(t, texts...)
	})
}

func TestFollowersDoNotHoldUpAStop(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		reading := s.follow(0, "lobby", "")
		s.follow(0, "lobby", "") // is never read
		s.say("lobby", "1")
		reading.expect(t, "1")

		in := s.instance(0)
		in.signal()
		reading.expectError(t, io.EOF)
		grace, cancel := context.WithTimeout(t.Context(), clientTimeout+time.Second)
		defer cancel()
		require.NoError(t, in.web.Shutdown(grace))

		hub := in.rooms.Load().hub
		hub.mu.Lock()
		defer hub.mu.Unlock()
		require.Empty(t, hub.queues)
	})
}

func TestAnIdleRoomPassesAProxy(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		id := s.say("lobby", "1")
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
		defer cancel()

		// A browser that reconnects sends both IDs.
		response, err := s.clients[0].send(ctx, "GET", "/rooms/lobby/events?after=0-0", "", "Last-Event-ID", id)
		require.NoError(t, err)
		defer response.Body.Close()
		require.Equal(t, "no", response.Header.Get("X-Accel-Buffering"))

		text, err := io.ReadAll(response.Body)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, "retry: 1000\nid: "+id+"\n\n"+strings.Repeat(":\n\n", 3), string(text))
	})
}

func TestBadInputIsRefusedWithItsReason(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		const messages = "/rooms/lobby/messages"
		long := strings.Repeat("x", 65)

		for _, bad := range []struct {
			method, path, body string
			header             []string
			status             int
			reason             string
		}{
			{"POST", messages, "", nil, 400, "empty"},
			{"POST", messages, " \n", nil, 400, "empty"},
			{"POST", messages, "\xff", nil, 400, "UTF-8"},
			{"POST", messages, strings.Repeat("x", maxText+1), nil, 413, "4096 bytes"},
			{"POST", messages + "?from=" + long, "hi", nil, 400, "sender"},
			{"POST", messages, "hi", []string{"Idempotency-Key", long}, 400, "Idempotency-Key"},
			{"POST", messages, "hi", []string{"Sec-Fetch-Site", "cross-site"}, 403, "cross-origin"},
			{"POST", "/rooms/a%2Fb/messages", "hi", nil, 400, "room"},
			{"GET", "/rooms/" + long + "/events", "", nil, 400, "room"},
			{"DELETE", "/rooms/Lobby", "", nil, 400, "room"},
			{"GET", messages + "?upto=7", "", nil, 400, "NUMBER-REVISION"},
			{"GET", "/rooms/lobby/events?after=1-2x", "", nil, 400, "NUMBER-REVISION"},
			{"GET", "/rooms/lobby/events", "", []string{"Last-Event-ID", "-1-2"}, 400, "NUMBER-REVISION"},
			{"GET", "/rooms/lobby/events?after=18446744073709551615-1", "", nil, 410, "deleted"},
		} {
			_, err := s.clients[0].call(t.Context(), bad.method, bad.path, bad.body, bad.header...)
			requireStatus(t, bad.status, bad.reason, err)
		}

		largest := strings.Repeat("<", maxText)
		s.say("lobby", largest)
		require.Equal(t, []string{largest}, s.page(0, "lobby", "").texts)
	})

	require.ErrorContains(t, run(stele.Config{}, "", -time.Second), "-keep is -1s")
}

func TestStreamsTakeAnyNameAndLargeValues(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		streams := s.instance(0).rooms.Load().streams
		names := []string{"a", "a/", "a/~", "a/000000000001", "", ".."}
		for _, name := range names {
			_, err := streams.Append(t.Context(), name, []byte(" "+name))
			require.NoError(t, err)
		}
		for _, name := range names {
			messages, err := streams.After(t.Context(), name, ID{}, 10)
			require.NoError(t, err)
			require.Len(t, messages, 1)
			require.Equal(t, " "+name, string(messages[0].Value))
			require.NoError(t, streams.Delete(t.Context(), name))
		}

		// These do not fit in one page of the store.
		for range 4 {
			_, err := streams.Append(t.Context(), "large", make([]byte, 600<<10))
			require.NoError(t, err)
		}
		messages, err := streams.After(t.Context(), "large", ID{}, 10)
		require.NoError(t, err)
		require.Len(t, messages, 4)
	})
}

func TestAFollowerGetsEveryMessageOfACommit(t *testing.T) {
	runService(t, 1, 0, func(t *testing.T, s *service) {
		streams := s.instance(0).rooms.Load().streams
		first := s.say("lobby", "1")
		live := s.follow(0, "lobby", first)
		virtual.Sleep(time.Second) // the follower waits for the hub

		var values [][]byte
		for _, text := range numbers(2, 4) {
			values = append(values, fmt.Appendf(nil, `{"text":%q}`, text))
		}
		last, err := streams.AppendAll(t.Context(), "lobby", values)
		require.NoError(t, err)
		live.expect(t, "2", "3", "4")

		s.say("lobby", "5")
		live.expect(t, "5")
		s.follow(0, "lobby", first).expect(t, "2", "3", "4", "5")
		s.follow(0, "lobby", formatID(ID{Number: 3, Revision: last.Revision})).expect(t, "4", "5")

		_, err = streams.AppendAll(t.Context(), "lobby", nil)
		require.ErrorIs(t, err, stele.ErrRefused)
	})
}
