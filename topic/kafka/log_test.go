package kafka

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A connFrom is a connection with a chosen remote address.
type connFrom struct {
	net.Conn
	addr net.Addr
}

func (c connFrom) RemoteAddr() net.Addr { return c.addr }

func TestAClientThatKeepsFailingHidesNoOtherFromTheLog(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)

		port := 0
		logged := func(host byte, frame []byte) int {
			port++
			near, far := net.Pipe()
			f.listeners[0].conns <- connFrom{far, &net.TCPAddr{IP: net.IPv4(127, 0, 0, host), Port: port}}
			(&client{near, t}).requireClosed(frame)
			synctest.Wait()

			count := logs.FilterMessage("closing a connection").Len()
			logs.TakeAll()
			return count
		}
		http := []byte("GET / HTTP/1.1\r\n")

		total := 0
		for range 50 {
			total += logged(1, http)
		}
		require.LessOrEqual(t, total, 11)

		require.Equal(t, 1, logged(2, http), "another host")
		require.Zero(t, logged(2, http))
		require.Equal(t, 1, logged(1, encode(&kmsg.FetchRequest{Version: 13})), "another cause on the same host")
	}, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}

func TestANameThatNoResponseCanRepeatIsTheFaultOfItsClient(t *testing.T) {
	// kmsg does not encode such a name, so this replaces a short one in a request whose version is flexible.
	metadataOf := func(nameBytes int) []byte {
		frame := encode(&kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: new("?")}}})
		name := append(binary.AppendUvarint(nil, uint64(nameBytes+1)), strings.Repeat("x", nameBytes)...)
		frame = bytes.Replace(frame, []byte("\x02?"), name, 1)
		binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
		return frame
	}

	core, logs := observer.New(zap.WarnLevel)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)

		_, err := c.Write(metadataOf(math.MaxInt16))
		require.NoError(t, err)
		response := c.receive(&kmsg.MetadataRequest{Version: 9}).(*kmsg.MetadataResponse)
		require.Len(t, *response.Topics[0].Topic, math.MaxInt16)

		logs.TakeAll()
		c.requireClosed(metadataOf(40_000))
		synctest.Wait()

		entries := logs.TakeAll()
		require.Len(t, entries, 1)
		require.Equal(t, "closing a connection", entries[0].Message)
		require.Contains(t, entries[0].ContextMap()["error"], "too long")
	}, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}

func TestTheLogOfFailuresIsBounded(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		failures := newFailureLog(zap.New(core))

		for range 2 {
			for source := range 2 * maxSources {
				for cause := range 2 * maxCauses {
					failures.of(fmt.Sprint(source), fmt.Sprint(cause)).Warn("failure")
				}
			}
			require.Len(t, logs.TakeAll(), maxRepeats+maxSources*maxCauses)
			virtual.Sleep(logInterval)
		}
	})
}
