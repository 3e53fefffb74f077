package stele

import "go.uber.org/zap"

// warnOfIgnored logs the fields that are valid, but have no effect because of another. c has no defaults yet.
func (c *Config) warnOfIgnored(log *zap.Logger) {
	warn := func(ignored bool, field, other string) {
		if ignored {
			log.Warn("a setting has no effect, because another is set", zap.String("ignored", field), zap.String("other", other))
		}
	}

	warn(c.NoRebalance && c.RebuildAfter > 0, "RebuildAfter", "NoRebalance")
	warn(c.MemoryBytes != 0 && c.MemoryPercent != 0, "MemoryPercent", "MemoryBytes")
	if c.Transport != nil {
		warn(c.Listen != "", "Listen", "Transport")
		warn(c.Listener != nil, "Listener", "Transport")
		warn(c.Dialer != nil, "Dialer", "Transport")
		warn(c.ServerTLS != nil, "ServerTLS", "Transport")
		warn(c.ClientTLS != nil, "ClientTLS", "Transport")
	}
}
