//go:build integration

package cli

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/transport"
)

const printedSecret = "hunter2-hunter2-hunter2-hunter2!"

// textVerbs are the verbs for which fmt calls String or GoString.
const textVerbs = "%v %+v %#v %s %q %x %X"

// requireNoSecret looks for the secret in the forms that fmt and JSON give to strings and bytes.
func requireNoSecret(t *testing.T, how, text string) {
	t.Helper()
	for _, form := range []string{"hunter2", "104 117 110 116", "68756e74", "68756E74", "0x68, 0x75, 0x6e", "=104) %!", "aHVudGVy"} {
		require.NotContains(t, text, form, how)
	}
}

// This package imports all others whose exported types hold a secret.
func TestPrintingRevealsNoSecret(t *testing.T) {
	secret := []byte(printedSecret)
	keys := &tls.Config{Certificates: []tls.Certificate{{PrivateKey: ed25519.PrivateKey(secret)}}}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	member := stele.Config{Dir: t.TempDir(), Listener: listener, Secret: secret, DiskReserve: -1}
	node, err := stele.Open(t.Context(), member)
	require.NoError(t, err)
	defer node.Abort()
	client, err := stele.Connect(t.Context(), stele.ClientConfig{Addrs: []string{node.Addr()}, Secret: secret})
	require.NoError(t, err)
	defer client.Abort()
	require.NoError(t, client.WaitReady(t.Context()))

	listener, err = net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	withKeys, err := stele.Open(t.Context(), stele.Config{
		Dir:         t.TempDir(),
		Listener:    listener,
		Secret:      secret,
		ServerTLS:   keys,
		ClientTLS:   keys,
		DiskReserve: -1,
	})
	require.NoError(t, err)
	withKeys.Abort()

	tcpConfig := transport.TCPConfig{Secret: secret, ServerTLS: keys, ClientTLS: keys}
	tcp, err := transport.NewTCP(tcpConfig)
	require.NoError(t, err)
	defer tcp.Close()
	handler, err := admin.New(node, admin.Config{Token: printedSecret})
	require.NoError(t, err)

	// Package fmt reads the handles' fields, which would race with a running node.
	client.Abort()
	node.Abort()

	member.ServerTLS = keys
	member.Transport = tcp
	handles := []any{node, withKeys, client, tcp, handler}
	configs := []any{
		member,
		&member,
		stele.ClientConfig{Secret: secret, ClientTLS: keys},
		stele.Secrets{Members: [][]byte{secret}, Clients: map[string][][]byte{"ann": {secret}}},
		tcpConfig,
		admin.Config{Token: printedSecret},
		Config{Token: printedSecret},
	}

	for _, v := range append(configs, handles...) {
		t.Run(fmt.Sprintf("%T", v), func(t *testing.T) {
			for verb := range strings.FieldsSeq(textVerbs) {
				requireNoSecret(t, verb, fmt.Sprintf(verb, v))
				requireNoSecret(t, verb+" of an exported field", fmt.Sprintf(verb, struct{ Field any }{v}))
			}

			var log bytes.Buffer
			for _, v := range []any{v, struct{ Field any }{v}, []any{v}, map[string]any{"key": v}} {
				slog.New(slog.NewTextHandler(&log, nil)).Info("", "v", v)
				slog.New(slog.NewJSONHandler(&log, nil)).Info("", "v", v)
				encoder := zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig())
				zap.New(zapcore.NewCore(encoder, zapcore.AddSync(&log), zap.InfoLevel)).Info("", zap.Any("v", v))
			}
			requireNoSecret(t, "log", log.String())
		})
	}

	for _, v := range handles {
		for verb := range strings.FieldsSeq(textVerbs + " %d %t") {
			requireNoSecret(t, fmt.Sprintf("%s of a %T", verb, v), fmt.Sprintf(verb, v))
			requireNoSecret(t, fmt.Sprintf("%s of a %T in an unexported field", verb, v), fmt.Sprintf(verb, struct{ field any }{v}))
		}
	}
}

func TestPrintingKeepsTheOtherSettings(t *testing.T) {
	cfg := stele.Config{Dir: "data", Join: []string{"a:1"}, Secret: []byte(printedSecret), ClientTLS: &tls.Config{}}
	for _, field := range []string{"Dir:data", "Join:[a:1]", "Secret:(redacted)", "ClientTLS:(*tls.Config)"} {
		require.Contains(t, fmt.Sprintf("%+v", cfg), field)
	}

	var log bytes.Buffer
	slog.New(slog.NewJSONHandler(&log, nil)).Info("", "cfg", cfg)
	require.Contains(t, log.String(), `"cfg":{"Dir":"data",`)
}

type describedSettings struct{ stele.Config }

func (describedSettings) String() string { return "my settings" }

type nodeError struct{ *stele.Node }

func (nodeError) Error() string { return "disk full" }

func TestEmbeddingTypesKeepTheirOwnText(t *testing.T) {
	require.Equal(t, "my settings", fmt.Sprint(describedSettings{}))
	require.EqualError(t, fmt.Errorf("start: %w", nodeError{}), "start: disk full")

	type server struct {
		*transport.TCP
		Port int
	}
	require.Contains(t, fmt.Sprintf("%+v", server{Port: 8080}), "Port:8080")
}

// A method named Format would collide with a common field of a struct that is embedded beside these.
func TestConfigurationsHaveNoFormatMethod(t *testing.T) {
	for _, v := range []any{stele.Config{}, stele.ClientConfig{}, stele.Secrets{}, transport.TCPConfig{}, admin.Config{}, Config{}} {
		require.NotImplements(t, (*fmt.Formatter)(nil), v)
	}
}

// A mask would pass for the secret when a program loads what it has saved.
func TestJSONRefusesWhatCanHoldASecret(t *testing.T) {
	for _, v := range []any{stele.Config{}, stele.ClientConfig{}, stele.Secrets{}, transport.TCPConfig{}, admin.Config{}, Config{}} {
		_, err := json.Marshal(struct{ Field any }{v})
		require.Error(t, err, "%T", v)
	}
}

func TestAProgramCanStillSaveAndLoadSecrets(t *testing.T) {
	type savedSecrets stele.Secrets
	secrets := stele.Secrets{Members: [][]byte{[]byte("hunter")}}
	saved, err := json.Marshal(savedSecrets(secrets))
	require.NoError(t, err)
	require.JSONEq(t, `{"Members":["aHVudGVy"],"Clients":null}`, string(saved))

	var loaded stele.Secrets
	require.NoError(t, json.Unmarshal(saved, &loaded))
	require.Equal(t, secrets, loaded)
}
