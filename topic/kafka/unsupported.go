package kafka

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
)

// Clients differ in which refusals they show to the application. This file chooses for each the
// answer that makes it fail at once, and say why if it can.

// firstBatchVersion is the first version of Produce whose message format is supported.
const firstBatchVersion = 3

func (c *call) apiVersions(_ context.Context, req *kmsg.ApiVersionsRequest, resp *kmsg.ApiVersionsResponse) {
	software := req.ClientSoftwareName + " " + req.ClientSoftwareVersion
	c.librdkafka = strings.Contains(software, "rdkafka") || strings.HasPrefix(software, "confluent-kafka")
	c.readsSnappy = c.librdkafka || req.ClientSoftwareName == "kgo" || req.ClientSoftwareName == "sarama"
	// librdkafka compresses only if version 0 of Produce is listed. Applications may rename it, but
	// it asks with version 3, or in old releases gives no name but its default client ID.
	oldProduce := c.librdkafka || req.Version == 3 || c.clientID == "rdkafka"
	resp.ApiKeys = supportedVersions(oldProduce, c.librdkafka)
}

// supportedVersions lists the requests that work, and optionally some that are only refused.
// Most clients report a missing ConsumerGroupHeartbeat or use the classic protocol, but
// librdkafka would wait for it in silence.
func supportedVersions(oldProduce, consumerHeartbeat bool) (versions []kmsg.ApiVersionsResponseApiKey) {
	for _, key := range slices.Sorted(maps.Keys(apis)) {
		listed := kmsg.ApiVersionsResponseApiKey{ApiKey: key.Int16(), MinVersion: apis[key].min, MaxVersion: apis[key].max}
		if key == kmsg.Produce && !oldProduce {
			listed.MinVersion = firstBatchVersion
		}
		if key != kmsg.ConsumerGroupHeartbeat || consumerHeartbeat {
			versions = append(versions, listed)
		}
	}
	return versions
}

// findTransactionCoordinator refuses the clients that are known to report this error. Others get
// a broker, which refuses their InitProducerId: kafkajs would say only that it found no coordinator.
func (c *call) findTransactionCoordinator(ctx context.Context, req *kmsg.FindCoordinatorRequest) (*endpoint, error) {
	switch {
	case c.librdkafka: // it reports the text with this code, and retries in silence after others
		return nil, refuse(errTransactionalIDDenied, "%v", c.refuseTransactions())
	case req.Version >= 3 || strings.HasPrefix(c.clientID, "kafka-python"):
		return nil, c.refuseTransactions()
	}
	v, err := c.directory.recent(ctx)
	if err != nil {
		return nil, err
	}
	if e := v.brokerOf(req.CoordinatorKey); e != nil {
		return e, nil
	}
	return nil, c.refuseTransactions()
}

func (c *call) refuseTransactions() error {
	c.warn("Kafka transactions are not supported: remove the client's transactional ID")
	return errTransactions
}

// consumerHeartbeat refuses the newer group protocol.
func (c *call) consumerHeartbeat(_ context.Context, _ *kmsg.ConsumerGroupHeartbeatRequest, resp *kmsg.ConsumerGroupHeartbeatResponse) {
	const text = "the consumer group protocol is not supported: set group.protocol=classic"
	c.warn(text)
	resp.ErrorCode = errUnsupportedVersion
	resp.ErrorMessage = new(text)
}

// warn logs a refusal that the client may not show.
func (c *call) warn(message string, fields ...zap.Field) {
	log := c.failures.ofClient(c.identity.Addr, message)
	log.Warn(message, append(fields, zap.Stringer("client", c.identity.Addr), zap.String("client_id", fmt.Sprintf("%.200s", c.clientID)))...)
}
