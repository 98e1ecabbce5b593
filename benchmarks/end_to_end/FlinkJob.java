import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.serialization.AbstractDeserializationSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.connector.sink2.Sink;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.jdbc.JdbcConnectionOptions;
import org.apache.flink.connector.jdbc.JdbcExactlyOnceOptions;
import org.apache.flink.connector.jdbc.JdbcExecutionOptions;
import org.apache.flink.connector.jdbc.JdbcStatementBuilder;
import org.apache.flink.connector.jdbc.core.datastream.sink.JdbcSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.core.JsonFactory;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.core.JsonParser;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.core.JsonToken;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.core.StreamReadFeature;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.KeyedProcessFunction;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.BoundedOneInput;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.api.watermark.Watermark;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;
import org.apache.flink.util.Collector;
import org.postgresql.xa.PGXADataSource;

/**
 * The Flink contestant. It runs one job for each input line, in one JVM, so compiled code stays warm between runs.
 *
 * <p>Arguments: Kafka's address, the parallelism and a scratch directory. JDBC_URL is read from the environment.
 * Input: "WORKLOAD TOPIC TABLE". Output: "STARTED" at the first record, and then "DONE SECONDS" or "FAILED".
 */
public class FlinkJob {
    private static final String LOOPBACK = "127.0.0.1";
    private static final int BATCH_SIZE = 5_000;
    private static final AtomicLong firstRecordNanos = new AtomicLong();

    public static void main(String[] args) throws IOException {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] request = line.split(" ");
            firstRecordNanos.set(0);
            try {
                StreamExecutionEnvironment env = environment(Integer.parseInt(args[1]), args[2]);
                write(read(env, args[0], request[1]), request[0], request[2], System.getenv("JDBC_URL"));
                env.execute(request[0]);
                System.out.println("DONE " + (System.nanoTime() - firstRecordNanos.get()) / 1e9);
            } catch (Exception error) {
                error.printStackTrace();
                System.out.println("FAILED");
            }
        }
        System.exit(0);
    }

    private static StreamExecutionEnvironment environment(int parallelism, String scratch) {
        Configuration settings = new Configuration();
        settings.setString("execution.checkpointing.interval", "5 s");
        settings.setString("execution.checkpointing.mode", "EXACTLY_ONCE");
        settings.setString("execution.checkpointing.storage", "filesystem");
        settings.setString("execution.checkpointing.dir", "file://" + scratch + "/checkpoints");
        settings.setString("state.backend.type", "hashmap");
        settings.setString("pipeline.object-reuse", "true");
        settings.setString("restart-strategy.type", "none");
        settings.setString("taskmanager.memory.managed.size", "64 mb");
        settings.setString("rest.bind-port", "0");
        for (String address : new String[] {
            "rest.address", "rest.bind-address", "jobmanager.rpc.address", "jobmanager.bind-host",
            "taskmanager.host", "taskmanager.bind-host"
        }) {
            settings.setString(address, LOOPBACK);
        }
        return StreamExecutionEnvironment.createLocalEnvironment(parallelism, settings);
    }

    private static DataStream<Payment> read(StreamExecutionEnvironment env, String kafka, String topic) {
        KafkaSource<Payment> source = KafkaSource.<Payment>builder()
                .setBootstrapServers(kafka)
                .setTopics(topic)
                .setStartingOffsets(OffsetsInitializer.earliest())
                .setBounded(OffsetsInitializer.latest())
                .setProperty("isolation.level", "read_committed")
                .setProperty("max.partition.fetch.bytes", "4194304")
                .setProperty("max.poll.records", "5000")
                // Otherwise a fetch at the end of a partition can hold up the others for half a second.
                .setProperty("fetch.max.wait.ms", "50")
                .setValueOnlyDeserializer(new PaymentDecoder())
                .build();
        return env.fromSource(source, WatermarkStrategy.noWatermarks(), "kafka");
    }

    private static void write(DataStream<Payment> payments, String workload, String table, String url) {
        String insert = "insert into " + table + " values (?, ?, ?, ?, ?)";
        String multiRowUrl = url + "&reWriteBatchedInserts=true";
        switch (workload) {
            case "append" -> payments.sinkTo(xaSink(insert, multiRowUrl));
            case "upsert" -> payments.sinkTo(idempotentSink(
                    insert + " on conflict (id) do update set account = excluded.account, amount = excluded.amount,"
                            + " score = excluded.score, kind = excluded.kind",
                    FlinkJob::bindPayment,
                    multiRowUrl));
            // A batch can hold an account twice, which a multi-row upsert rejects.
            case "accumulate" -> payments.transform("combine", TypeInformation.of(Total.class), new Combiner())
                    .keyBy(total -> total.account)
                    .process(new RunningTotal())
                    .sinkTo(idempotentSink(
                            "insert into " + table + " values (?, ?, ?) on conflict (account)"
                                    + " do update set score_sum = excluded.score_sum, n = excluded.n",
                            FlinkJob::bindTotal,
                            url));
            default -> throw new IllegalArgumentException("Unknown workload: " + workload);
        }
    }

    private static Sink<Payment> xaSink(String query, String url) {
        // The XA sink allows neither retries nor timed flushes.
        JdbcExecutionOptions options = JdbcExecutionOptions.builder()
                .withBatchSize(BATCH_SIZE).withBatchIntervalMs(0).withMaxRetries(0).build();
        return JdbcSink.<Payment>builder()
                .withExecutionOptions(options)
                .withQueryStatement(query, FlinkJob::bindPayment)
                .buildExactlyOnce(JdbcExactlyOnceOptions.builder().withTransactionPerConnection(true).build(), () -> {
                    PGXADataSource source = new PGXADataSource();
                    source.setUrl(url);
                    return source;
                });
    }

    /** Writing absolute values by key gives an exactly-once result without the cost of XA. */
    private static <T> Sink<T> idempotentSink(String query, JdbcStatementBuilder<T> binder, String url) {
        JdbcExecutionOptions options = JdbcExecutionOptions.builder()
                .withBatchSize(BATCH_SIZE).withBatchIntervalMs(1_000).build();
        return JdbcSink.<T>builder()
                .withExecutionOptions(options)
                .withQueryStatement(query, binder)
                .buildAtLeastOnce(new JdbcConnectionOptions.JdbcConnectionOptionsBuilder()
                        .withUrl(url).withDriverName("org.postgresql.Driver").build());
    }

    private static void bindPayment(PreparedStatement statement, Payment payment) throws SQLException {
        statement.setLong(1, payment.id);
        statement.setString(2, payment.account);
        statement.setDouble(3, payment.amount);
        statement.setInt(4, payment.score);
        statement.setString(5, payment.kind);
    }

    private static void bindTotal(PreparedStatement statement, Total total) throws SQLException {
        statement.setString(1, total.account);
        statement.setLong(2, total.sum);
        statement.setLong(3, total.count);
    }

    /** A narrow record. Public fields let Flink use its fast POJO serializer. */
    public static class Payment {
        public long id;
        public String account;
        public double amount;
        public int score;
        public String kind;
    }

    /** A partial or running total of one account. */
    public static class Total {
        public String account;
        public long sum;
        public long count;

        public Total() {}

        Total(String account, long sum, long count) {
            this.account = account;
            this.sum = sum;
            this.count = count;
        }
    }

    /** Decodes records with Jackson's streaming parser, and starts the clock at the first one. */
    static class PaymentDecoder extends AbstractDeserializationSchema<Payment> {
        private static final JsonFactory JSON =
                JsonFactory.builder().enable(StreamReadFeature.USE_FAST_DOUBLE_PARSER).build();

        @Override
        public Payment deserialize(byte[] value) throws IOException {
            if (firstRecordNanos.get() == 0 && firstRecordNanos.compareAndSet(0, System.nanoTime())) {
                System.out.println("STARTED");
            }
            Payment payment = new Payment();
            try (JsonParser parser = JSON.createParser(value)) {
                parser.nextToken();
                while (parser.nextToken() == JsonToken.FIELD_NAME) {
                    String field = parser.currentName();
                    parser.nextToken();
                    switch (field) {
                        case "id" -> payment.id = parser.getLongValue();
                        case "account" -> payment.account = parser.getText();
                        case "amount" -> payment.amount = parser.getDoubleValue();
                        case "score" -> payment.score = parser.getIntValue();
                        case "kind" -> payment.kind = parser.getText();
                        default -> parser.skipChildren();
                    }
                }
            }
            return payment;
        }
    }

    /** Aggregates before the shuffle, like Flink SQL's mini-batches. It flushes at checkpoints and has no state. */
    static class Combiner extends AbstractStreamOperator<Total>
            implements OneInputStreamOperator<Payment, Total>, BoundedOneInput {
        private static final int FLUSH_RECORDS = 100_000;
        private final HashMap<String, Total> totals = new HashMap<>();
        private int pending;

        @Override
        public void processElement(StreamRecord<Payment> record) {
            Payment payment = record.getValue();
            Total total = totals.computeIfAbsent(payment.account, account -> new Total(account, 0, 0));
            total.sum += payment.score;
            total.count++;
            if (++pending >= FLUSH_RECORDS) {
                flush();
            }
        }

        @Override
        public void prepareSnapshotPreBarrier(long checkpoint) {
            flush();
        }

        /** The final watermark arrives before endInput, and fires RunningTotal's last timers. */
        @Override
        public void processWatermark(Watermark watermark) throws Exception {
            flush();
            super.processWatermark(watermark);
        }

        @Override
        public void endInput() {
            flush();
        }

        private void flush() {
            totals.values().forEach(total -> output.collect(new StreamRecord<>(total)));
            totals.clear();
            pending = 0;
        }
    }

    /** Keeps each account's total in keyed state, and emits it at most once a second and at the end of the input. */
    static class RunningTotal extends KeyedProcessFunction<String, Total, Total> {
        private transient ValueState<Total> state;
        private transient ValueState<Boolean> hasTimer;

        @Override
        public void open(OpenContext context) {
            state = getRuntimeContext().getState(new ValueStateDescriptor<>("total", Total.class));
            hasTimer = getRuntimeContext().getState(new ValueStateDescriptor<>("hasTimer", Boolean.class));
        }

        @Override
        public void processElement(Total partial, Context context, Collector<Total> out) throws IOException {
            Total total = state.value();
            if (total == null) {
                total = new Total(partial.account, 0, 0);
                context.timerService().registerEventTimeTimer(Long.MAX_VALUE);
            }
            total.sum += partial.sum;
            total.count += partial.count;
            state.update(total);
            if (hasTimer.value() == null) {
                long now = context.timerService().currentProcessingTime();
                context.timerService().registerProcessingTimeTimer(now + 1_000);
                hasTimer.update(true);
            }
        }

        @Override
        public void onTimer(long time, OnTimerContext context, Collector<Total> out) throws IOException {
            hasTimer.clear();
            Total total = state.value();
            out.collect(new Total(total.account, total.sum, total.count));
        }
    }
}
