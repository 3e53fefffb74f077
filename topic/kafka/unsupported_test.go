package kafka

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
)

func TestUnsupportedFeaturesAreRefused(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		for software, code := range map[[2]string]int16{
			{"apache-kafka-java", "4.0.0"}:                    errUnsupportedVersion,
			{"librdkafka", "2.0.2"}:                           errTransactionalIDDenied,
			{"confluent-kafka-python", "2.0.2-rdkafka-2.0.2"}: errTransactionalIDDenied,
		} {
			c := f.dial(0)
			versions := c.do(&kmsg.ApiVersionsRequest{ClientSoftwareName: software[0], ClientSoftwareVersion: software[1]}).(*kmsg.ApiVersionsResponse)
			require.Equal(t, code == errTransactionalIDDenied, slices.ContainsFunc(versions.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
				return k.ApiKey == kmsg.ConsumerGroupHeartbeat.Int16()
			}))
			require.Equal(t, errUnsupportedVersion, c.do(&kmsg.ConsumerGroupHeartbeatRequest{}).(*kmsg.ConsumerGroupHeartbeatResponse).ErrorCode)
			resp := c.do(&kmsg.FindCoordinatorRequest{CoordinatorKey: "tx", CoordinatorType: 1}).(*kmsg.FindCoordinatorResponse)
			require.Equal(t, code, resp.ErrorCode, software)
			require.Equal(t, "Kafka transactions are not supported", *resp.ErrorMessage)
		}
		require.Equal(t, 3, logs.FilterMessageSnippet("the consumer group protocol is not supported").Len())

		// These two do not name their software.
		find := func(clientID string) *kmsg.FindCoordinatorResponse {
			c, req := f.dial(0), &kmsg.FindCoordinatorRequest{Version: 2, CoordinatorKey: "tx", CoordinatorType: transactionCoordinator}
			_, err := c.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID(clientID)).AppendRequest(nil, req, 7))
			require.NoError(t, err)
			return c.receive(req).(*kmsg.FindCoordinatorResponse)
		}
		require.Equal(t, errUnsupportedVersion, find("kafka-python-producer-1").ErrorCode)
		require.EqualValues(t, 1, find("kafkajs").Port)
		require.Equal(t, errUnsupportedVersion, f.dial(0).do(&kmsg.InitProducerIDRequest{TransactionalID: new("tx")}).(*kmsg.InitProducerIDResponse).ErrorCode)
		require.Equal(t, 5, logs.FilterMessageSnippet("Kafka transactions are not supported").Len())
	}, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}

func TestOldProduceIsListedOnlyForLibrdkafka(t *testing.T) {
	for _, tc := range []struct {
		version            int16
		clientID, software string
		want               int16
	}{
		{3, "app", "renamed", 0},
		{0, "rdkafka", "", 0},
		{4, "app", "librdkafka", 0},
		{0, "app", "", 3},
		{4, "app", "kgo", 3},
	} {
		var resp kmsg.ApiVersionsResponse
		c := &call{conn: new(conn), clientID: tc.clientID}
		c.apiVersions(t.Context(), &kmsg.ApiVersionsRequest{Version: tc.version, ClientSoftwareName: tc.software}, &resp)
		require.Equal(t, tc.want, resp.ApiKeys[kmsg.Produce].MinVersion, "%+v", tc)
	}
}
