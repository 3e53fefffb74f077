package kafkatest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	kafkagoplain "github.com/segmentio/kafka-go/sasl/plain"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kafka"
)

func TestTopicAdministration(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	ctx, admin := c.ctx, kadm.NewClient(c.franz())
	config := func() stele.TopicConfig {
		topics, err := c.Node(1).ListTopics(ctx)
		require.NoError(t, err)
		return topics[0].Config
	}

	_, err := admin.CreateTopic(ctx, 2, -1, map[string]*string{"retention.ms": new("60000")}, "orders")
	require.NoError(t, err)
	require.Equal(t, stele.Retention{Age: time.Minute}, config().Retention)
	_, err = admin.CreateTopic(ctx, 2, -1, nil, "orders")
	require.ErrorIs(t, err, kerr.TopicAlreadyExists)
	_, err = admin.CreateTopic(ctx, 1, 4, nil, "wide")
	require.ErrorIs(t, err, kerr.InvalidReplicationFactor)
	_, err = admin.CreateTopic(ctx, 1, 1, map[string]*string{"segment.ms": new("0")}, "odd")
	require.ErrorIs(t, err, kerr.InvalidConfig)
	checked, err := admin.ValidateCreateTopics(ctx, 1, 1, nil, "dry")
	require.NoError(t, errors.Join(err, checked.Error()))

	grown, err := admin.UpdatePartitions(ctx, 3, "orders")
	require.NoError(t, errors.Join(err, grown.Error()))
	metadata, err := admin.Metadata(ctx)
	require.NoError(t, err)
	require.Len(t, metadata.Brokers, 3)
	require.Equal(t, []string{"orders"}, metadata.Topics.Names())
	require.Len(t, metadata.Topics["orders"].Partitions, 3)
	require.Len(t, metadata.Topics["orders"].Partitions[2].Replicas, 3)

	altered, err := admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "retention.bytes", Value: new("1000000")}}, "orders")
	require.NoError(t, errors.Join(err, altered[0].Err))
	require.Equal(t, stele.Retention{Age: time.Minute, Bytes: 1e6}, config().Retention)
	altered, err = admin.AlterTopicConfigsState(ctx, []kadm.AlterConfig{{Name: "retention.ms", Value: new("7200000")}}, "orders")
	require.NoError(t, errors.Join(err, altered[0].Err))
	require.Equal(t, stele.Retention{Age: 2 * time.Hour}, config().Retention)
	altered, err = admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("shred")}}, "orders")
	require.NoError(t, err)
	require.ErrorIs(t, altered[0].Err, kerr.InvalidConfig)

	other, err := sarama.NewClusterAdmin(c.addrs, nil)
	require.NoError(t, err)
	defer other.Close()
	listed, err := other.ListTopics()
	require.NoError(t, err)
	require.Equal(t, map[string]*string{"retention.ms": new("7200000")}, listed["orders"].ConfigEntries)

	c.produce("orders", samples...)
	var doomed kadm.Offsets
	doomed.AddOffset("orders", 0, 1, -1)
	deleted, err := admin.DeleteRecords(ctx, doomed)
	require.NoError(t, errors.Join(err, deleted.Error()))
	offset := func(l kadm.ListedOffsets, err error) int64 {
		require.NoError(t, errors.Join(err, l.Error()))
		return l["orders"][0].Offset
	}
	require.EqualValues(t, 1, offset(admin.ListStartOffsets(ctx, "orders")))
	require.EqualValues(t, 4, offset(admin.ListEndOffsets(ctx, "orders")))
	require.EqualValues(t, 1, offset(admin.ListOffsetsAfterMilli(ctx, 1000, "orders")))
	require.EqualValues(t, 2, offset(admin.ListOffsetsAfterMilli(ctx, samples[3].Timestamp.UnixMilli(), "orders")))
	require.EqualValues(t, 4, offset(admin.ListOffsetsAfterMilli(ctx, samples[2].Timestamp.UnixMilli()+1, "orders")))

	_, err = admin.DeleteTopic(ctx, "orders")
	require.NoError(t, err)
	_, err = admin.DeleteTopic(ctx, "orders")
	require.ErrorIs(t, err, kerr.UnknownTopicOrPartition)
}

// TestSharedGroup hands a group from Kafka consumers to native ones and back.
func TestSharedGroup(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	ctx, admin := c.ctx, kadm.NewClient(c.franz(kgo.MetadataMinAge(10*time.Millisecond)))
	c.create("orders", stele.TopicConfig{})
	c.produce("orders", samples...)
	join := func() *kgo.Client {
		return c.franz(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit(), kgo.ClientID("biller"))
	}
	requireGroup := func(state, client string, lag int64) {
		t.Helper()
		lags, err := admin.Lag(ctx, "billing")
		require.NoError(t, errors.Join(err, lags.Error()))
		g := lags["billing"]
		require.Equal(t, state, g.State)
		require.Equal(t, lag, g.Lag.Total())
		if client != "" {
			require.Equal(t, client, g.Lag["orders"][0].Member.ClientID)
		}
		listed, err := admin.ListGroups(ctx, state)
		require.NoError(t, err)
		require.Equal(t, []string{"billing"}, listed.Groups())
	}
	native := stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, Name: "native", MaxPollRecords: 1}

	first := join()
	require.NoError(t, first.CommitRecords(ctx, c.poll(first, 1)...))
	requireGroup("Stable", "biller", 3)
	_, err := c.Node(0).NewConsumer(ctx, native)
	require.ErrorIs(t, err, stele.ErrGroupActive)
	_, err = admin.DeleteGroup(ctx, "billing")
	require.ErrorIs(t, err, kerr.NonEmptyGroup)
	first.Close()
	requireGroup("Empty", "", 3)

	consumer, err := c.Node(0).NewConsumer(ctx, native)
	require.NoError(t, err)
	records, err := consumer.Poll(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 1, records[0].Offset)
	require.NoError(t, consumer.Commit(ctx))
	requireGroup("Stable", "native", 2)
	refused := join()
	require.ErrorIs(t, refused.PollFetches(ctx).Err(), kerr.InconsistentGroupProtocol)
	refused.Close()
	require.NoError(t, consumer.Close(ctx))

	second := join()
	require.EqualValues(t, 2, c.poll(second, 1)[0].Offset)
	second.Close()

	var rewound kadm.Offsets
	rewound.AddOffset("orders", 0, 0, -1)
	require.NoError(t, admin.CommitAllOffsets(ctx, "billing", rewound))
	requireGroup("Empty", "", 4)
	_, err = admin.DeleteGroup(ctx, "billing")
	require.NoError(t, err)
	_, err = c.Node(0).DescribeGroup(ctx, "billing")
	require.ErrorIs(t, err, stele.ErrGroupNotFound)
}

func TestTransactionsAreRefused(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	require.ErrorIs(t, c.franz(kgo.TransactionalID("tx")).BeginTransaction(), kerr.UnsupportedVersion)
}

func TestSecurity(t *testing.T) {
	t.Parallel()
	web := httptest.NewUnstartedServer(nil) // for its certificate
	web.StartTLS()
	web.Close()
	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	trust.RootCAs.AddCert(web.Certificate())

	c := startNodes(t, 1)
	c.serve(0, tls.NewListener(listen(t), &tls.Config{Certificates: web.TLS.Certificates}), kafka.Config{
		Authenticate: func(_ context.Context, user, password string) error {
			if password != user+"'s secret" {
				return errors.New("wrong password")
			}
			return nil
		},
		Authorize: func(_ context.Context, a kafka.Access) bool {
			return a.TLS != nil && (a.User == "writer" || a.Operation == kafka.Describe && a.Topic == "open")
		},
	})
	c.create("open", stele.TopicConfig{})
	c.create("secret", stele.TopicConfig{})
	as := func(user, password string) *kgo.Client {
		return c.franz(kgo.DialTLSConfig(trust), kgo.SASL(plain.Auth{User: user, Pass: password}.AsMechanism()), kgo.DefaultProduceTopic("open"))
	}

	require.NoError(t, as("writer", "writer's secret").ProduceSync(c.ctx, kgo.StringRecord("v")).FirstErr())
	require.ErrorIs(t, as("writer", "guess").Ping(c.ctx), kerr.SaslAuthenticationFailed)
	guest := as("guest", "guest's secret")
	require.ErrorIs(t, guest.ProduceSync(c.ctx, kgo.StringRecord("v")).FirstErr(), kerr.TopicAuthorizationFailed)
	topics, err := kadm.NewClient(guest).ListTopics(c.ctx)
	require.NoError(t, err)
	require.Equal(t, []string{"open"}, topics.Names())
	require.Len(t, c.stored(0, "open"), 1)

	for _, version := range []int16{sarama.SASLHandshakeV0, sarama.SASLHandshakeV1} {
		cfg := sarama.NewConfig()
		cfg.Net.TLS.Enable, cfg.Net.TLS.Config, cfg.ApiVersionsRequest = true, trust, version != sarama.SASLHandshakeV0
		cfg.Net.SASL.Enable, cfg.Net.SASL.Version, cfg.Net.SASL.User, cfg.Net.SASL.Password = true, version, "writer", "writer's secret"
		cfg.Version = sarama.V2_1_0_0
		client, err := sarama.NewClient(c.addrs, cfg)
		require.NoError(t, err)
		names, err := client.Topics()
		require.NoError(t, errors.Join(err, client.Close()))
		require.Len(t, names, 2)
	}
	dialer := kafkago.Dialer{TLS: trust, SASLMechanism: kafkagoplain.Mechanism{Username: "writer", Password: "writer's secret"}}
	partitions, err := dialer.LookupPartitions(c.ctx, "tcp", c.addrs[0], "secret")
	require.NoError(t, err)
	require.Len(t, partitions, 1)
}
