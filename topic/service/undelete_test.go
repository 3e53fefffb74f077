package service

import (
	"context"
	"flag"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/kv"
)

func TestOnlyRunWaitsForADeletedTopicOrStore(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		for topic, setup := range map[string]Setup{
			"t": declareTopic,
			"_stele.kv.s": func(ctx context.Context, s *Service) error {
				return feature.ErrOf(kv.Open(ctx, s.Node, "s", kv.Config{}))
			},
		} {
			require.NoError(f, setup(f.Ctx, &Service{Node: f.Current()}))
			require.NoError(f, f.Current().DeleteTopic(f.Ctx, topic, stele.WithGrace(time.Hour)))

			_, err := Start(f.Ctx, f.Current(), Config{Wait: true}, setup)
			require.Equal(f, stele.OutcomeRefused, stele.OutcomeOf(err))
			require.True(f, mayPass(awaitUndelete(err)), "%v", err)
		}
	})
}

func TestRunStaysUpForAnUndelete(t *testing.T) {
	longtest.SkipSlow(t)
	peers, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	web, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, web.Close())

	var mistake sync.Once
	setup := func(ctx context.Context, s *Service) error {
		if err := declareTopic(ctx, s); err != nil {
			return err
		}
		mistake.Do(func() { _ = s.Node.DeleteTopic(ctx, "t", stele.WithGrace(time.Hour)) })
		return declareTopic(ctx, s)
	}

	flags := flag.NewFlagSet("", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	args := []string{"-name", "a", "-peers", "a=" + peers.Addr().String(), "-http", web.Addr().String(), "-serve", "", "-insecure"}
	cfg := stele.Config{Cluster: "shop", Dir: t.TempDir(), Listener: peers, DiskReserve: -1, Tick: 10 * time.Millisecond}
	exit := make(chan error, 1)
	go func() { exit <- Run(t.Context(), flags, args, cfg, setup) }()
	t.Cleanup(func() { require.NoError(t, <-exit) })

	call := func(method, path string) string {
		request, _ := http.NewRequest(method, "http://"+web.Addr().String()+path, nil)
		request.Close = true
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return response.Status + string(body)
	}
	awaitProbe := func(text string) {
		require.Eventually(t, func() bool { return strings.Contains(call("GET", "/ready"), text) }, 20*time.Second, 20*time.Millisecond)
	}

	awaitProbe("`stele undelete -topic t`")
	require.Regexp(t, "^20", call("POST", "/topics/t/undelete"))
	awaitProbe("200 OK")
}
