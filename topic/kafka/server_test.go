package kafka

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/internal/notify"
)

func TestServe(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		start := func(ctx context.Context, cfg Config) <-chan error {
			l, result := newPipeListener(1), make(chan error, 1)
			go func() {
				err := Serve(ctx, f.Node(0), l, cfg)
				if !notify.Closed(l.closed) {
					t.Error("the listener is open")
				}
				result <- err
			}()
			synctest.Wait()
			return result
		}
		requireInvalid := func(field string, cfg Config) {
			var invalid *stele.InvalidError
			require.ErrorAs(t, <-start(f.ctx, cfg), &invalid)
			require.Equal(t, field, invalid.Field)
		}
		requireInvalid("Config.Advertise", Config{Advertise: "0.0.0.0:9092"})
		requireInvalid("Config.Advertise", Config{Advertise: "kafka"})
		requireInvalid("Config.MaxConnections", Config{MaxConnections: -1})
		requireInvalid("Config.MaxRequestBytes", Config{MaxRequestBytes: 1})
		requireInvalid("Config.MinSessionTimeout", Config{MinSessionTimeout: 1})
		requireInvalid("Config.MemoryBytes", Config{MemoryBytes: 1})

		ctx, cancel := context.WithCancel(f.ctx)
		first := start(ctx, Config{})
		requireInvalid("listener", Config{})
		cancel()
		require.NoError(t, <-first)
		second := start(f.ctx, Config{})
		f.Kill(0)
		require.ErrorIs(t, <-second, stele.ErrClosed)
	})
}

func TestDefaultAdvertise(t *testing.T) {
	require.Equal(t, "10.0.0.1:9092", defaultAdvertise("10.0.0.1:9092", "node:7000"))
	require.Equal(t, "node:9092", defaultAdvertise("[::]:9092", "node:7000"))
	require.Equal(t, "[fd00::1]:9092", defaultAdvertise("0.0.0.0:9092", "[fd00::1]:7000"))
	host, err := os.Hostname()
	require.NoError(t, err)
	require.Equal(t, net.JoinHostPort(host, "9092"), defaultAdvertise("[::]:9092", "local"))
	require.Equal(t, net.JoinHostPort(host, "9092"), defaultAdvertise("[::]:9092", "https://a.shop"))
}

func TestConnectionLimits(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{MaxConnections: 1, MaxRequestBytes: 2 << 20}, 0)
		c := f.dial(0)
		f.dial(0).requireClosed(nil)
		future := &kmsg.ApiVersionsRequest{Version: apis[kmsg.ApiVersions].max + 1}
		c.send(future)
		resp := c.receive(&kmsg.ApiVersionsRequest{}).(*kmsg.ApiVersionsResponse)
		require.Equal(t, errUnsupportedVersion, resp.ErrorCode)
		require.Equal(t, []kmsg.ApiVersionsResponseApiKey{{ApiKey: future.Key(), MaxVersion: future.Version - 1}}, resp.ApiKeys)

		many := produceRequest("t", 0, nil)
		many.Topics[0].Partitions = slices.Repeat(many.Topics[0].Partitions, maxEntries)
		for _, frame := range [][]byte{
			[]byte("GET / HTTP/1.1\r\n"),
			{0xff, 0xff, 0xff, 0xff, 0, 0},
			{0, 0x20, 0, 1, 0, 0}, // Produce
			{0, 0x10, 0, 1, 0, 3}, // Metadata
			encode(&kmsg.EndTxnRequest{}),
			encode(&kmsg.FetchRequest{Version: 13}),
			encode(many),
		} {
			c.requireClosed(frame)
			synctest.Wait()
			c = f.dial(0)
		}
	})
}

func TestLogin(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{Authenticate: func(_ context.Context, user, password string) error {
			if user == "panic" {
				panic("in the host")
			}
			if password != "right" {
				return errors.New("not " + password)
			}
			return nil
		}}, 0)
		login := func(token string) (*client, int16) {
			c := f.dial(0)
			require.Zero(t, c.do(&kmsg.SASLHandshakeRequest{Mechanism: "PLAIN"}).(*kmsg.SASLHandshakeResponse).ErrorCode)
			return c, c.do(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(token)}).(*kmsg.SASLAuthenticateResponse).ErrorCode
		}
		for _, token := range []string{"\x00ann\x00hunter2", "hunter2", "bob\x00ann\x00right", "\x00panic\x00right"} {
			c, code := login(token)
			require.Equal(t, errSASLAuthenticationFailed, code)
			c.requireClosed(encode(&kmsg.MetadataRequest{}))
		}
		f.dial(0).requireClosed(encode(produceRequest("t", 0, batchOf(valuesOf(1, 1)...))))
		f.dial(0).requireClosed([]byte{0, 1, 0, 0, 0, 18})

		c, code := login("\x00ann\x00right")
		require.Zero(t, code)
		began := time.Now()
		_, err := f.dial(0).Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
		require.Equal(t, loginTimeout, time.Since(began))
		require.Equal(t, outcome{0, 0}, c.produce("t", batchOf(valuesOf(1, 1)...)))
		require.NotContains(t, fmt.Sprint(logs.FilterMessage("closing a connection").All()), "hunter2")
	}, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}

func TestLoginWithToken(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{
			AuthenticateToken: func(_ context.Context, token string) (string, error) {
				if token != "right" {
					return "cn=ann", errors.New("not " + token)
				}
				return "cn=ann", nil
			},
			Authorize: func(_ context.Context, a Access) bool { return a.User == "cn=ann" },
		}, 0)
		produce := produceRequest("t", 0, batchOf(valuesOf(1, 1)...))
		f.dial(0).requireClosed(encode(produce))
		refused := f.dial(0).do(&kmsg.SASLHandshakeRequest{Mechanism: saslPlain}).(*kmsg.SASLHandshakeResponse)
		require.Equal(t, errUnsupportedSASLMechanism, refused.ErrorCode)
		require.Equal(t, []string{saslBearer}, refused.SupportedMechanisms)

		for message, valid := range map[string]bool{
			"n,,|auth=Bearer right||":                       true,
			"n,a=cn=3Dann,|host=h|auth=bearer  right|k=v||": true,
			"n,a=bob,|auth=Bearer right||":                  false,
			"n,,|auth=Bearer hunter2||":                     false,
			"n,,|auth=Basic right||":                        false,
			"n,,|auth=Bearer right":                         false,
			"p=tls-unique,,|auth=Bearer right||":            false,
			"hunter2":                                       false,
		} {
			c := f.dial(0)
			require.Zero(t, c.do(&kmsg.SASLHandshakeRequest{Mechanism: saslBearer}).(*kmsg.SASLHandshakeResponse).ErrorCode)
			resp := c.do(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(strings.ReplaceAll(message, "|", "\x01"))})
			require.Equal(t, valid, resp.(*kmsg.SASLAuthenticateResponse).ErrorCode == 0, message)
			if valid {
				require.Zero(t, outcomeOf(c.do(produce)).code)
			} else {
				c.requireClosed(encode(produce))
			}
		}
		require.NotContains(t, fmt.Sprint(logs.FilterMessage("closing a connection").All()), "hunter2")
	}, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}

// requests returns a request of each kind that names the topic "t" or the group "g".
func requests() []kmsg.Request {
	const topic = kmsg.ConfigResourceTypeTopic
	fetch := fetchRequest("t", 0)
	fetch.MaxWaitMillis = 0
	return []kmsg.Request{
		produceRequest("t", 0, batchOf(valuesOf(2, 1)...)),
		fetch,
		&kmsg.ListOffsetsRequest{Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: make([]kmsg.ListOffsetsRequestTopicPartition, 1)}}},
		&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}}},
		&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "t", NumPartitions: 1, ReplicationFactor: 1, Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "retention.ms", Value: new("1000")}}}}},
		&kmsg.CreatePartitionsRequest{ValidateOnly: true, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "t", Count: 2}}},
		&kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: "t", Partitions: make([]kmsg.DeleteRecordsRequestTopicPartition, 1)}}},
		&kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: topic, ResourceName: "t"}}},
		&kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{ResourceType: topic, ResourceName: "t"}}},
		&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: topic, ResourceName: "t", Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "retention.bytes"}}}}},
		deleteRequest("t"),
		&kmsg.FindCoordinatorRequest{CoordinatorKey: "g"},
		commitRequest("", -1, 1),
		&kmsg.OffsetFetchRequest{Group: "g"},
		&kmsg.DescribeGroupsRequest{Groups: []string{"g"}},
		&kmsg.DeleteGroupsRequest{Groups: []string{"g"}},
		joinRequest("m"),
		&kmsg.SyncGroupRequest{Group: "g"},
		&kmsg.HeartbeatRequest{Group: "g"},
		&kmsg.LeaveGroupRequest{Group: "g"},
		&kmsg.OffsetDeleteRequest{Group: "g", Topics: []kmsg.OffsetDeleteRequestTopic{{Topic: "t", Partitions: make([]kmsg.OffsetDeleteRequestTopicPartition, 1)}}},
	}
}

func TestEveryRequestIsAuthorized(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		asked := make(chan string, 100)
		f.serve(Config{Authorize: func(_ context.Context, a Access) bool {
			asked <- fmt.Sprint(a.Operation, ":", a.Topic, a.Group)
			return false
		}}, 0)
		require.NoError(t, f.Node(0).ResetGroup(f.ctx, "g", "t", stele.FromStart()))
		want := strings.Fields(`write:t read:t describe:t describe:t create:t alter:t delete:t describe:t alter:t alter:t delete:t
			describe:g read:g describe:g describe:g delete:g read:g read:g read:g read:g delete:g`)
		c := f.dial(0)
		for i, req := range requests() {
			require.Regexp(t, `ErrorCode:(29|30)\b`, fmt.Sprintf("%+v", c.do(req)), "%T", req)
			require.Equal(t, want[i], <-asked, "%T", req)
		}
		require.Empty(t, c.do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Topics)
		require.Empty(t, c.do(&kmsg.ListGroupsRequest{}).(*kmsg.ListGroupsResponse).Groups)
		require.Zero(t, f.end(0, "t"))
	})
}

func TestRepeatedQuestionsGetOneAnswer(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)
		resources := []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t"}}
		require.Len(t, c.do(&kmsg.DescribeConfigsRequest{Resources: slices.Repeat(resources, 3)}).(*kmsg.DescribeConfigsResponse).Resources, 1)

		topics := []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0, 0, 1}}, {Topic: "t", Partitions: []int32{0}}}
		offsets := c.do(&kmsg.OffsetFetchRequest{Group: "g", Topics: topics}).(*kmsg.OffsetFetchResponse).Topics
		require.Len(t, offsets[0].Partitions, 2)
		require.Empty(t, offsets[1].Partitions)
	})
}

func TestPanicInAConcurrentStepStaysInItsHandler(t *testing.T) {
	c := (&conn{server: &server{handling: hostcall.NewSite(zap.NewNop(), "kafka.Serve")}}).newCall()
	err := c.handling.Do(func() error {
		c.each(t.Context(), 3, func(int) { panic("a bug") })
		return nil
	})
	require.ErrorContains(t, err, "a bug")
}
