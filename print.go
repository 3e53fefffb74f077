package stele

import (
	"log/slog"

	"github.com/stelelog/stele/internal/text/redact"
)

// String describes the fields that are set, without Secret or any private key.
func (c Config) String() string { return c.describe().String() }

// GoString returns the result of String, so that the verb %#v shows no secret either.
func (c Config) GoString() string { return c.String() }

// LogValue gives package slog the same description as String.
func (c Config) LogValue() slog.Value { return c.describe().LogValue() }

func (c Config) describe() redact.Description { return redact.Describe(c, "Secret") }

// String describes the fields that are set, without Secret or any private key.
func (c ClientConfig) String() string { return c.describe().String() }

// GoString returns the result of String, so that the verb %#v shows no secret either.
func (c ClientConfig) GoString() string { return c.String() }

// LogValue gives package slog the same description as String.
func (c ClientConfig) LogValue() slog.Value { return c.describe().LogValue() }

func (c ClientConfig) describe() redact.Description { return redact.Describe(c, "Secret") }

// forgetSecret masks the secret once the transport has its own copy, because fmt can print a Node's fields.
func (n *Node) forgetSecret() {
	if n.cfg.Secret != nil {
		n.cfg.Secret = []byte(redact.Mask)
	}
}
