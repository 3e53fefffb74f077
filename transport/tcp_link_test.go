package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestUnusedLinksArePruned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials atomic.Int64
		tcp, err := NewTCP(TCPConfig{Dialer: func(context.Context, string, string) (net.Conn, error) {
			dials.Add(1)
			return nil, errors.New("unreachable")
		}})
		require.NoError(t, err)
		require.NoError(t, tcp.Start(Identity{Cluster: "test", Name: "a"}, nil))
		defer tcp.Close()
		for i := range 50 {
			tcp.Send(fmt.Sprintf("gone-%d", i), Control, nil)
		}
		used := tcp.link(linkTo{addr: "used", lane: lane(Control)})
		for range 6 {
			tcp.Send("used", Control, nil)
			virtual.Sleep(time.Minute)
		}
		require.Equal(t, 1, len(tcp.allLinks()))
		require.Same(t, used, tcp.allLinks()[0])

		before := dials.Load()
		tcp.Send("gone-0", Control, nil)
		synctest.Wait()
		require.Equal(t, before+1, dials.Load(), "a pruned address is dialed again")
	})
}
