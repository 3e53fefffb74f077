package kafka

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
)

func TestNodeAuthorizesWithoutConfigAuthorize(t *testing.T) {
	asked := make(chan Access, 100)
	run(t, 2, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		f.serve(Config{Authorize: func(context.Context, Access) bool { return true }}, 1)
		f.OK(kv.Open(f.ctx, f.Node(0), "s", kv.Config{}))
		require.NoError(t, f.Node(0).ResetGroup(f.ctx, "g", "t", stele.FromStart()))
		c := f.dial(0)
		for _, req := range requests() {
			require.Regexp(t, `ErrorCode:(29|30)\b`, fmt.Sprintf("%+v", c.do(req)), "%T", req)
			require.Equal(t, auth.Kafka, (<-asked).Via)
		}
		require.Empty(t, asked)
		require.Equal(t, errTopicAuthorizationFailed, fetched(c.do(fetchRequest("_stele.kv.s", 0)))[0].ErrorCode)
		require.Equal(t, "s", (<-asked).Store)

		require.Empty(t, c.do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Topics)
		require.EqualValues(t, len(requests())+1, f.Node(0).Internals().Gate.Denied()[auth.Kafka], "a listing is no denial")
		require.NotEmpty(t, f.dial(1).do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Topics, "the listener's own function decides")
	}, func(cfg *stele.Config) {
		cfg.Authorize = func(_ context.Context, a auth.Access) bool {
			if !a.ViewOnly { // which repeats a denied read
				asked <- a
			}
			return false
		}
	})
}

func TestAViewerOnlyFetchesAndDescribes(t *testing.T) {
	rules, err := auth.ParseRules("* * view")
	require.NoError(t, err)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		require.NoError(t, f.Node(0).ResetGroup(f.ctx, "g", "t", stele.FromStart()))
		c := f.dial(0)
		var served []string
		for _, req := range requests() {
			if !regexp.MustCompile(`ErrorCode:(29|30)\b`).MatchString(fmt.Sprintf("%+v", c.do(req))) {
				served = append(served, kmsg.NameForKey(req.Key()))
			}
		}
		require.ElementsMatch(t, strings.Fields("Fetch ListOffsets Metadata DescribeConfigs FindCoordinator OffsetFetch DescribeGroups"), served)
	}, func(cfg *stele.Config) { cfg.Authorize = rules.Authorize })
}

func TestAnonymousClientsBesideUsers(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{
			AllowAnonymous: true,
			Authenticate: func(_ context.Context, _, password string) error {
				return map[bool]error{true: errLogin}[password != "right"]
			},
			Authorize: func(_ context.Context, a Access) bool { return a.User == "ann" || a.User == "" && a.Operation == Read },
		}, 0)
		login := func(password string) (*client, int16) {
			c := f.dial(0)
			require.Zero(t, c.do(&kmsg.SASLHandshakeRequest{Mechanism: saslPlain}).(*kmsg.SASLHandshakeResponse).ErrorCode)
			return c, c.do(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00ann\x00" + password)}).(*kmsg.SASLAuthenticateResponse).ErrorCode
		}
		produced := func(c *client) int16 {
			return c.do(produceRequest("t", 0, batchOf(valuesOf(1, 1)...))).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode
		}
		ann, code := login("right")
		require.Zero(t, code)
		require.Zero(t, produced(ann))
		refused, code := login("wrong")
		require.Equal(t, errSASLAuthenticationFailed, code)
		refused.requireClosed(encode(&kmsg.MetadataRequest{}))

		anonymous := f.dial(0)
		anonymous.do(&kmsg.ApiVersionsRequest{})
		time.Sleep(2 * loginTimeout)
		require.Equal(t, 1, countOf(fetched(anonymous.do(fetchRequest("t", 0)))[0]))
		require.Equal(t, errTopicAuthorizationFailed, produced(anonymous))
	})
}

// Release 0.3.0 declared these types here. apidiff does not compare them with their aliases.
func TestReleasedAccess(t *testing.T) {
	a := Access{User: "u", Addr: &net.TCPAddr{}, TLS: &tls.ConnectionState{}, Operation: Read, Topic: "t", Group: "g"}
	for _, field := range []*string{&a.User, &a.Topic, &a.Group} {
		require.NotEmpty(t, *field)
	}
	require.Equal(t, &net.TCPAddr{}, a.Addr)
	require.True(t, map[Access]bool{a: true}[a])
	require.Equal(t, []Operation{"describe", "read", "write", "create", "alter", "delete"}, []Operation{Describe, Read, Write, Create, Alter, Delete})
}

func TestAViewerOfAStoreCannotFetchItsLog(t *testing.T) {
	rules, err := auth.ParseRules("* store:s,topic:t view")
	require.NoError(t, err)

	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		f.OK(kv.Open(f.ctx, f.Node(0), "s", kv.Config{}))

		c := f.dial(0)
		require.Equal(t, errTopicAuthorizationFailed, fetched(c.do(fetchRequest("_stele.kv.s", 0)))[0].ErrorCode)
		require.Zero(t, fetched(c.do(fetchRequest("t", 0)))[0].ErrorCode)
	}, func(cfg *stele.Config) { cfg.Authorize = rules.Authorize })
}
