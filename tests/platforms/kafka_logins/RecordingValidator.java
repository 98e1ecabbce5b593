import java.io.IOException;
import java.nio.file.*;
import java.util.*;
import javax.security.auth.callback.*;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.*;

/** Stands in for a cloud's token validator: accepts any token and saves it for the test to check. */
public class RecordingValidator implements AuthenticateCallbackHandler {
    record Token(String value, Set<String> scope, long lifetimeMs, String principalName, Long startTimeMs)
        implements OAuthBearerToken {}

    public void configure(Map<String, ?> configs, String mechanism, List<AppConfigurationEntry> entries) {}

    public void handle(Callback[] callbacks) throws IOException, UnsupportedCallbackException {
        if (!(callbacks[0] instanceof OAuthBearerValidatorCallback callback)) {
            throw new UnsupportedCallbackException(callbacks[0]);
        }
        Path file = Path.of(System.getProperty("tokens"));
        Files.writeString(file, callback.tokenValue() + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        callback.token(new Token(callback.tokenValue(), Set.of(), System.currentTimeMillis() + 600_000, "cloud", null));
    }

    public void close() {}
}
