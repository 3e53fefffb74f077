// Package kafkatest tests package kafka with real Kafka clients. It is a module of its
// own, so that they are no dependencies of Stele.
package kafkatest
